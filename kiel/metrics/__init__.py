"""The counters and histograms that ``metrics()`` returns."""
