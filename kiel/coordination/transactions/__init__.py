"""A consumer's part in a transaction: which of its records are the input, and their commit or redelivery."""
