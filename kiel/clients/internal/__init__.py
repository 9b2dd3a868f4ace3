"""The parts of the client classes that applications do not see, and the interface for kiel's own components."""
