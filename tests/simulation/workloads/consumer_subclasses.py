"""Group members that override the consumer's steps. The overrides are sometimes slow, and fail until the faults end."""

import weakref

import kiel

# {World: {(topic, partition): offset}}
_stores = weakref.WeakKeyDictionary()


def consumer_class(process):
    """Return the class of this run's members. Those with their own offset store share it."""
    world = process.world
    kind = world.random("subclass").choice(["plain", "plain", "inherited steps", "own store"])
    if kind == "plain":
        return kiel.ManagedConsumer
    store = _stores.setdefault(world, {})

    async def inject_fault(step):
        if not world.have_faults_ended and process.random.random() < 0.3:
            await world.sleep(process.random.expovariate(1))
        if process.has_crashed or (not world.have_faults_ended and process.random.random() < 0.2):
            raise kiel.KielError(f"{step} failed")

    class Member(kiel.ManagedConsumer):
        async def determine_coordinator(self):
            await inject_fault("determine_coordinator")
            return await super().determine_coordinator()

        async def determine_offsets(self, topic, start=None):
            loaded = {each: store.get((topic, each)) for each in self.allocation[topic]}
            await inject_fault("determine_offsets")
            if kind == "own store":
                self.offsets[topic] = loaded
            else:
                await super().determine_offsets(topic, start)

        async def commit_offsets(self):
            await inject_fault("commit_offsets")
            if kind == "own store":
                store.update({(topic, each): at for topic, held in self.offsets.items() for each, at in held.items()})
            else:
                await super().commit_offsets()

    return Member
