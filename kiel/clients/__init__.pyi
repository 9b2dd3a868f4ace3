from kiel.clients.admin import Admin as Admin
from kiel.clients.blocking import BlockingProducer as BlockingProducer
from kiel.clients.grouped import GroupedConsumer as GroupedConsumer
from kiel.clients.managed import ManagedConsumer as ManagedConsumer
from kiel.clients.producer import Producer as Producer
from kiel.clients.share import ShareConsumer as ShareConsumer
from kiel.clients.single import SingleConsumer as SingleConsumer
from kiel.clients.table import Table as Table
