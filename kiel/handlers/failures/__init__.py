"""What both engines do with a failed record: classify its error, and write it to a retry or dead-letter topic."""
