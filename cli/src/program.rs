//! Selects etcdctl, etcdutl or quoratectl behaviour from the name that the binary was started under.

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

/// The name and behaviour of the running program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Program {
    /// The name that messages use.
    pub name: String,
    /// The tool whose commands are available.
    pub tool: Tool,
}

impl Program {
    /// The program that was started under `name`.
    #[must_use]
    pub fn named(name: &str) -> Self {
        let tool = match name {
            "etcdctl" => Tool::Etcdctl,
            "etcdutl" => Tool::Etcdutl,
            _ => Tool::Quoratectl,
        };
        Self { name: name.to_owned(), tool }
    }
}
