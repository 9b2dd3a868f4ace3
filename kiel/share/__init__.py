"""ShareConsumer and share groups (KIP-932): acquiring, renewing and acknowledging individual records."""
