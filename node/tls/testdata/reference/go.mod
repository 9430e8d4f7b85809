module reference

// etcd 3.7.5 is built with this version. The tests use exactly it, because even patch releases change their verdicts.
go 1.26.12
