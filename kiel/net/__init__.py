"""Network code that knows nothing of Kafka: HTTP requests, proxies and certificates."""
