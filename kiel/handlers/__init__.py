"""The two engines that call an application's handlers: ``consume_until_closed()`` and ``process()``."""
