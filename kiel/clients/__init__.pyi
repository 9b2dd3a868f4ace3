from kiel.clients.grouped import GroupedConsumer as GroupedConsumer
from kiel.clients.managed import ManagedConsumer as ManagedConsumer
from kiel.clients.producer import Producer as Producer
from kiel.clients.single import SingleConsumer as SingleConsumer
