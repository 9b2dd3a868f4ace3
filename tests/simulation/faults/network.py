"""Faults of the network between the clients and the brokers."""

from tests.simulation.faults.scope import duration, fault_period, overridden, registered, request_filter
from tests.simulation.world import log_uniform


async def _hit_requests(world, random, text, hit):
    """For a while, call `hit` with the connections of some requests that have just left their clients."""
    is_hit = request_filter(random)

    def on_request(connection, api):
        if connection.is_open and is_hit(api):
            world.history.log("fault", f"{connection.name} {api}: {text}")
            hit(connection)

    with registered(world.network.on_request, on_request):
        await world.sleep(duration(random))


async def delay(world, random):
    seconds = log_uniform(random, 0.01, 1.5)
    with overridden(world.network, "max_delay", seconds):
        await fault_period(world, random, f"delays of up to {seconds:.3f} s")


async def slow_link(world, random):
    bandwidth = int(log_uniform(random, 2000, 50000))
    with registered(world.network.bandwidth_limits, bandwidth):
        await fault_period(world, random, f"bandwidth of {bandwidth} bytes/s")


async def flapping_link(world, random):
    period = log_uniform(random, 0.2, 1.5)
    delivers_requests = random.random() < 0.5
    for _ in range(random.randint(1, 20)):
        world.history.log("fault", "all connections are reset")
        for connection in list(world.network.connections):
            connection.reset(delivers_requests)
        await world.sleep(period)
        if world.have_faults_ended:
            return


async def congested_link(world, random):
    """A link that is both slow and flapping, so that only small requests complete."""
    bandwidth = int(log_uniform(random, 2000, 20000))
    world.history.log("fault", f"bandwidth of {bandwidth} bytes/s while the link flaps")
    with registered(world.network.bandwidth_limits, bandwidth):
        await flapping_link(world, random)


async def network_partition(world, random):
    """Stall all traffic. Afterwards each connection resumes at its own time, as with TCP's retransmission backoff."""
    seconds = duration(random)
    end = world.now() + seconds
    world.history.log("fault", f"network partition for {seconds:.3f} s")
    world.network.blocked_until = end
    for connection in world.network.connections:
        resumes_at = end + random.uniform(0, seconds)
        connection.requests.hold(resumes_at)
        connection.responses.hold(resumes_at)
    await world.sleep(seconds)


async def reset_before_read(world, random):
    await _hit_requests(world, random, "reset before the broker reads it", lambda connection: connection.reset())


async def reset_after_read(world, random):
    is_hit = request_filter(random)

    def on_response(channel, call, response):
        if is_hit(call.api):
            world.history.log("fault", f"{channel.connection.name} {call.api}: reset instead of the response")
            channel.connection.reset(delivers_requests=random.random() < 0.5)

    with registered(world.cluster.on_response, on_response):
        await world.sleep(duration(random))


async def lost_responses(world, random):
    """Discard a connection's responses, until it is reset."""

    def hit(connection):
        connection.loses_responses = True
        world.network.call_at(min(world.now() + duration(random), world.faults_end_at), connection.reset)

    await _hit_requests(world, random, "responses are lost from now on", hit)


async def late_request(world, random):
    """Deliver a request after the client has timed out or seen a reset, and so possibly after its retry."""

    def hit(connection):
        connection.requests.hold(world.now() + duration(random))
        if random.random() < 0.5:
            connection.reset(delivers_requests=True)

    await _hit_requests(world, random, "held back", hit)


FAULTS = (
    delay,
    slow_link,
    flapping_link,
    congested_link,
    network_partition,
    reset_before_read,
    reset_after_read,
    lost_responses,
    late_request,
)
