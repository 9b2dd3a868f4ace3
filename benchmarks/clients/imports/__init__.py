"""The import scenario: each module imports one library's group consumer, and nothing else."""
