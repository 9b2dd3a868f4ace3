from aiokafka import AIOKafkaConsumer  # noqa: F401
