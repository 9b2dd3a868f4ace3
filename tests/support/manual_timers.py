"""Timers of the embedded broker that never fire automatically."""


class ManualTimers(dict):
    def timestamp(self):
        return 0

    def start(self, key, delay_ms, callback):
        self[key] = delay_ms, callback

    def cancel(self, key):
        self.pop(key, None)
