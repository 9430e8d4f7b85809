// The field in which a value is edited.
