"""``kiel groups skip``: where Kafka stores a skip request, and how a member answers it."""
