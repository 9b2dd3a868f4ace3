"""The services and the load of ``suites/shop.py``."""
