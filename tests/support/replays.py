"""Runs ``kiel replay`` on the caller's event loop, and so on its clock."""

import argparse
import asyncio
import re

import kiel
from kiel.cli.commands import replay as replay_command
from kiel.cli.commands.records.dead_letter_replay import DeadLetterReplay


class _QuietReplay(DeadLetterReplay):
    def _show(self):
        pass


async def replay(brokers, topic, **client_settings):
    """Raise the command's KielError if it fails."""
    parser = argparse.ArgumentParser()
    replay_command.add_to(parser.add_subparsers())
    await _QuietReplay(
        parser.parse_args(["replay", topic, "--no-schema-registry"]), dict(client_settings, brokers=brokers)
    ).run()


def without_waits(stderr):
    """Remove the lines that say what the command waits for. Whether it has to wait depends on timing."""
    return re.sub(r"(?m)^waiting up to .*\n", "", stderr)


def take_replays(brokers, group, topic):
    """Give the group the offset that a member commits when it starts to read partition 0 of a replay topic."""

    async def commit():
        async with kiel.Admin(brokers) as admin:
            await admin.set_offsets(group, {topic: {0: 0}})

    asyncio.run(commit())
