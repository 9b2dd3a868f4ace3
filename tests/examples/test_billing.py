"""Runs examples/billing.py and checks its output."""

import asyncio
import os
import re
import signal
import subprocess
import sys
import types

import pytest

import kiel
from tests.support import process
from tests.support.admin_waits import until_response
from tests.support.flights import EXAMPLES
from tests.support.waiting import until

pytestmark = pytest.mark.slow

COMMAND = [sys.executable, "-u", "-W", "always", os.path.join(EXAMPLES, "billing.py")]


def run(*arguments):
    """Run the example and return (exit code, stdout lines, stderr)."""
    result = subprocess.run(COMMAND + list(arguments), capture_output=True, text=True, timeout=60, **process.OWN_GROUP)
    return result.returncode, result.stdout.splitlines(), process.without_stall_warnings(result.stderr)


@pytest.mark.embedded
def test_demo_charges_or_dead_letters_every_order_on_embedded_cluster():
    code, lines, err = run()
    assert (code, err) == (0, "")
    assert lines[0] == "sent: 300"
    assert lines[-6:] == [
        "charged: 293",
        "retried: 43",
        "dead-lettered: 7",
        "    attempt 1, refused: 'the card has expired': 33, 83, 133, 183, 233, 283",
        "    attempt 3, the service is busy: 150",
        "No order was lost: all 300 are charged or dead-lettered, and committed.",
    ]
    # The lines in between report progress periodically, not once per order.
    progress = [re.fullmatch(r"charged: (\d+), running: \d+, retrying: \d+", line) for line in lines[1:-6]]
    charged = [int(match.group(1)) for match in progress]
    assert 0 < len(charged) < 150 and charged == sorted(charged) and charged[-1] > 0


@pytest.mark.parametrize(
    "arguments, text",
    [
        (["--brokers", "127.0.0.1:1"], "no broker could be reached: broker at 127.0.0.1:1: "),
        (["--brokers", ""], "brokers is empty"),
        (["--brokers", "localhost:port"], "host:port"),
        (["--brokers", "127.0.0.1:1", "--topic", ""], "topic must be a string of 1 to 249 characters"),
        (["--orders", "5"], "unrecognized arguments: --orders 5"),
    ],
)
def test_invalid_arguments_exit_with_a_message_and_no_traceback(arguments, text):
    code, lines, err = run(*arguments)
    assert code in (1, 2) and lines == []
    assert text in err.splitlines()[-1] and "Traceback" not in err


def test_report_fails_when_an_order_is_lost_or_uncommitted(monkeypatch, capsys):
    monkeypatch.syspath_prepend(EXAMPLES)
    import billing

    payments = types.SimpleNamespace(calls={4: 2, 5: 1}, charged=set(range(2, billing.ORDERS)))
    assert billing.report(payments, {"the service is busy": [0]}, billing.ORDERS) == 1
    output = capsys.readouterr().out.splitlines()
    assert output[0] == "retried: 1"
    assert output[-1] == "Of 300 orders only 299 are charged or dead-lettered, and 300 are committed."
    assert billing.report(payments, {"the service is busy": [0, 1]}, billing.ORDERS - 1) == 1
    assert billing.report(payments, {"the service is busy": [0, 1]}, billing.ORDERS) == 0


class Worker(process.Server):
    def __init__(self, brokers, topic):
        super().__init__("billing-")
        self.start([*COMMAND, "--brokers", brokers, "--topic", topic])

    @property
    def charged(self):
        """The number of charged orders in the worker's latest progress line."""
        return int(re.findall(r"^charged: (\d+)", "charged: 0\n" + self.log(), re.MULTILINE)[-1])

    async def until(self, condition):
        def holds_while_running():
            if condition():
                return True
            assert self.running, self.log()
            return False

        await until(holds_while_running, interval=0.02, describe=self.log)

    def shut_down(self, signum):
        """Shut the worker down gracefully with a signal. Return its log without the progress lines."""
        assert self.stop(signum) == 0, self.log()
        lines = process.without_stall_warnings(self.log()).splitlines()
        assert re.fullmatch(r"charged: \d+", lines[-1]), self.log()
        return [line for line in lines if not line.startswith("charged: ")]


def test_second_worker_resumes_from_committed_offsets_on_real_kafka(kafka):
    topic = "to-be-billed"
    brokers = kafka.bootstrap
    kafka.create_topic(topic, partitions=3)
    workers = []

    def start():
        workers.append(Worker(brokers[0], topic))
        return workers[-1]

    async def scenario():
        async with kiel.Producer(brokers, serializer=bytes) as producer, kiel.Admin(brokers) as admin:
            values = [b'{"number": %d}' % number for number in range(300)]
            # Invalid orders, two of them with an escape sequence that would clear a terminal
            values[5:8] = b'{"number": "\\u001b[2J"}', b"\x1b[2J", b"null"
            # The warning is rate-limited for each type of error, so this order must be the first that is refused.
            await producer.produce(topic, values.pop(5))
            first = start()
            await first.until(lambda: "dead-letter topic: " in first.log())
            await producer.produce_many(topic, values)
            await first.until(lambda: first.charged > 20)
            output = first.shut_down(signal.SIGTERM)
            assert 20 < first.charged <= 290
            second = start()
            await second.until(lambda: first.charged + second.charged == 290)
            # The worker keeps consuming new records.
            await producer.produce(topic, b'{"number": 300}')
            # Order 150 may still be retrying after all others are charged. Only the commit shows that it is finished.
            await until_response(
                lambda: admin.committed("billing", topic), lambda found: sum(found.get(topic, {}).values()) == 301
            )
            output += second.shut_down(signal.SIGINT)
            assert first.charged + second.charged == 291
            dlq_offsets = await admin.list_offsets("dlq.billing." + topic)
        assert sum(end for _, end in dlq_offsets["dlq.billing." + topic].values()) == 10
        return output

    try:
        output = asyncio.run(scenario())
    finally:
        for worker in workers:
            worker.close()
    dead_lettered = [line for line in output if "dead-letter topic: " in line]
    assert "refused: 'invalid order number: \\x1b[2J'" in dead_lettered[0]
    assert any("DeserializationError" in line for line in dead_lettered)
    assert all(line.isprintable() for line in output)
    # The other lines belong to tracebacks.
    messages = [line for line in output if re.match(r"[A-Z]+: ", line)]
    assert all(line.startswith("WARNING: group billing: ") for line in messages)
