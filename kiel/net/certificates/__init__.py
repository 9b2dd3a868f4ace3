"""Builds SSL contexts from ``ssl_options``, for brokers, token endpoints and schema registries."""
