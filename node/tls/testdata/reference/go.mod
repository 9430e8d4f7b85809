module reference

// The tests and the workflows use exactly this version, because even patch releases change their verdicts.
go 1.27.5
