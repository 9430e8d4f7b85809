// Conditional writes of one key.
