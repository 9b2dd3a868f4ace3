"""The documented name of what offset look-ups give; it lives in kiel.consuming.offsets.offsets."""
from kiel.consuming.offsets.offsets import OffsetAndTimestamp

__all__ = ["OffsetAndTimestamp"]
