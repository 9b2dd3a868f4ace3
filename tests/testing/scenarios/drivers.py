"""One asynchronous interface to kiel, confluent-kafka and aiokafka. Each driver has one producer and one consumer."""

import asyncio
import contextlib

import aiokafka
import aiokafka.admin
import confluent_kafka
import confluent_kafka.admin

import kiel

TIMEOUT = 60


class KielDriver(contextlib.AsyncExitStack):
    errors = kiel.KielError
    group_protocol = "classic"

    def __init__(self, cluster, topic):
        super().__init__()
        self.brokers = cluster.brokers
        self.topic = topic

    async def start_producer(self, transactional_id=None):
        producer = kiel.Producer(self.brokers, serializer=bytes, compression="gzip", transactional_id=transactional_id)
        self.producer = await self.enter_async_context(producer)

    async def send(self, value, key=None, timestamp=None, headers=None):
        return (await self.producer.produce(self.topic, value, key, 0, timestamp, headers)).offset

    async def begin(self):
        self.transaction = self.producer.transaction()
        await self.transaction.begin()

    async def send_offset(self, offset):
        await self.transaction.send_offsets(self.consumer, {self.topic: {0: offset}})

    async def end(self, commit):
        await (self.transaction.commit() if commit else self.transaction.abort())

    async def subscribe(self, group):
        consumer = kiel.ManagedConsumer(
            self.brokers,
            group,
            [self.topic],
            deserializer=bytes,
            autocommit=False,
            auto_offset_reset="earliest",
            isolation_level="read_committed",
            heartbeat_interval_ms=100,
            max_wait_time=50,
            group_protocol=self.group_protocol,
        )
        self.consumer = await self.enter_async_context(consumer)

    async def poll(self):
        records = await self.consumer.consume_records(self.topic)
        return [(each.value, each.key, each.timestamp, each.headers) for each in records]

    def assignment(self):
        return sorted(self.consumer.allocation.get(self.topic, []))

    async def commit(self):
        self.consumer.acknowledge()
        await self.consumer.commit_offsets()

    async def offset_at(self, timestamp):
        found = (await self.consumer.offsets_for_times({self.topic: {0: timestamp}}))[self.topic][0]
        return found and found.offset

    async def create_topic(self, partitions, configs):
        self.admin = await self.enter_async_context(kiel.Admin(self.brokers))
        await self.admin.create_topics(self.topic, partitions, 1, configs=configs)

    async def grow_topic(self, total):
        await self.admin.create_partitions({self.topic: total})

    async def delete_topic(self):
        await self.admin.delete_topics(self.topic)

    async def topics(self):
        return await self.admin.list_topics()


class ConfluentDriver(contextlib.AsyncExitStack):
    errors = confluent_kafka.KafkaException
    group_options = {"heartbeat.interval.ms": 100}

    def __init__(self, cluster, topic):
        super().__init__()
        self.topic = topic
        self.config = {"bootstrap.servers": cluster.bootstrap, "log_level": 0}

    async def start_producer(self, transactional_id=None):
        options = {"enable.idempotence": True, "compression.type": "gzip", "transactional.id": transactional_id}
        self.producer = confluent_kafka.Producer({**self.config, **options})
        self.callback(delattr, self, "producer")
        self.producer.list_topics(self.topic, TIMEOUT)
        if transactional_id:
            self.producer.init_transactions(TIMEOUT)

    async def send(self, value, key=None, timestamp=None, headers=None):
        reports = []
        self.producer.produce(
            self.topic, value, key, 0, lambda *report: reports.append(report), timestamp=timestamp or 0, headers=headers
        )
        self.producer.flush(TIMEOUT)
        ((error, message),) = reports
        if error:
            raise confluent_kafka.KafkaException(error)
        return message.offset()

    async def begin(self):
        self.producer.begin_transaction()

    async def send_offset(self, offset):
        offsets = [confluent_kafka.TopicPartition(self.topic, 0, offset)]
        self.producer.send_offsets_to_transaction(offsets, self.consumer.consumer_group_metadata(), TIMEOUT)

    async def end(self, commit):
        (self.producer.commit_transaction if commit else self.producer.abort_transaction)(TIMEOUT)

    async def subscribe(self, group):
        options = {
            "group.id": group,
            "enable.auto.commit": False,
            "auto.offset.reset": "earliest",
            "fetch.wait.max.ms": 50,
            **self.group_options,
        }
        self.consumer = confluent_kafka.Consumer({**self.config, **options})
        self.callback(self.consumer.close)
        self.consumer.subscribe([self.topic])

    async def poll(self):
        await asyncio.sleep(0.01)
        message = self.consumer.poll(0)
        if message is None:
            return []
        assert not message.error()
        return [(message.value(), message.key(), message.timestamp()[1], message.headers() or [])]

    def assignment(self):
        return sorted(each.partition for each in self.consumer.assignment())

    async def commit(self):
        self.consumer.commit(asynchronous=False)

    async def offset_at(self, timestamp):
        (found,) = self.consumer.offsets_for_times([confluent_kafka.TopicPartition(self.topic, 0, timestamp)], TIMEOUT)
        return found.offset if found.offset >= 0 else None

    async def create_topic(self, partitions, configs):
        self.admin = confluent_kafka.admin.AdminClient(self.config)
        self.callback(delattr, self, "admin")
        topic = confluent_kafka.admin.NewTopic(self.topic, partitions, 1, config=configs)
        self.admin.create_topics([topic])[self.topic].result()

    async def grow_topic(self, total):
        self.admin.create_partitions([confluent_kafka.admin.NewPartitions(self.topic, total)])[self.topic].result()

    async def delete_topic(self):
        self.admin.delete_topics([self.topic])[self.topic].result()

    async def topics(self):
        return self.admin.list_topics(timeout=TIMEOUT).topics


class KielKip848Driver(KielDriver):
    group_protocol = "consumer"


class ConfluentKip848Driver(ConfluentDriver):
    group_options = {"group.protocol": "consumer"}


class AiokafkaDriver(contextlib.AsyncExitStack):
    errors = aiokafka.errors.KafkaError

    def __init__(self, cluster, topic):
        super().__init__()
        self.topic = topic
        self.config = {"bootstrap_servers": cluster.bootstrap}
        self.tp = aiokafka.TopicPartition(topic, 0)

    async def start_producer(self, transactional_id=None):
        options = dict(enable_idempotence=True, compression_type="gzip", transactional_id=transactional_id)
        self.producer = await self.enter_async_context(aiokafka.AIOKafkaProducer(**self.config, **options))

    async def send(self, value, key=None, timestamp=None, headers=None):
        return (await self.producer.send_and_wait(self.topic, value, key, 0, timestamp, headers)).offset

    async def begin(self):
        await self.producer.begin_transaction()

    async def send_offset(self, offset):
        await self.producer.send_offsets_to_transaction({self.tp: offset}, self.group)

    async def end(self, commit):
        await (self.producer.commit_transaction() if commit else self.producer.abort_transaction())

    async def subscribe(self, group):
        consumer = aiokafka.AIOKafkaConsumer(
            self.topic,
            group_id=group,
            enable_auto_commit=False,
            auto_offset_reset="earliest",
            isolation_level="read_committed",
            heartbeat_interval_ms=100,
            fetch_max_wait_ms=50,
            **self.config,
        )
        self.consumer = await self.enter_async_context(consumer)
        self.group = group

    async def poll(self):
        batches = (await self.consumer.getmany(timeout_ms=50)).values()
        return [(each.value, each.key, each.timestamp, list(each.headers)) for batch in batches for each in batch]

    def assignment(self):
        return sorted(each.partition for each in self.consumer.assignment())

    async def commit(self):
        await self.consumer.commit()

    async def offset_at(self, timestamp):
        found = (await self.consumer.offsets_for_times({self.tp: timestamp}))[self.tp]
        return found and found.offset

    async def create_topic(self, partitions, configs):
        self.admin = aiokafka.admin.AIOKafkaAdminClient(**self.config)
        self.push_async_callback(self.admin.close)
        await self.admin.start()
        await self.admin.create_topics([aiokafka.admin.NewTopic(self.topic, partitions, 1, topic_configs=configs)])

    async def grow_topic(self, total):
        await self.admin.create_partitions({self.topic: aiokafka.admin.NewPartitions(total)})

    async def delete_topic(self):
        await self.admin.delete_topics([self.topic])

    async def topics(self):
        return await self.admin.list_topics()
