//! The programs that the binary can act as.

/// One of the three programs that the binary can act as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// etcd's client.
    Etcdctl,
    /// etcd's offline tool.
    Etcdutl,
    /// The commands of both etcd tools, plus Quorate's additions.
    Quoratectl,
}
