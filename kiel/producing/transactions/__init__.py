"""A transactional producer's state machine, and its requests to the transaction coordinator."""
