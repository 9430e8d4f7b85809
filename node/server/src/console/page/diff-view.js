// Shows the exact difference between two values.
