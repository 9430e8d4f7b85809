//! The fields of Kubernetes' protobuf messages. `ci/apps/kubernetes_schema.py` generates the table.

use std::collections::BTreeMap;
use std::sync::LazyLock;

const TABLE: &str = include_str!("kubernetes.txt");

/// The fields of each message, ordered by their numbers.
static MESSAGES: LazyLock<BTreeMap<&str, Vec<Field>>> = LazyLock::new(|| {
    let lines = TABLE.lines().filter(|line| !line.starts_with('#')).map(str::split_whitespace);
    let field = |word| Field::parse(word).expect("a test reads the whole table");
    lines.filter_map(|mut words| Some((words.next()?, words.map(field).collect()))).collect()
});

/// The fields of an object whose kind is not in the table. By convention, every object starts with its metadata.
pub(crate) const UNKNOWN_KIND: &[Field] = &[Field {
    number: 1,
    name: "metadata",
    omits_zero: false,
    shape: Shape::Single,
    kind: "meta.k8s.io/v1.ObjectMeta",
}];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Shape {
    Single,
    List,
    Map,
}

pub(crate) struct Field {
    pub(crate) number: u64,
    /// The name in JSON. It is empty if the field's content belongs directly to its parent.
    pub(crate) name: &'static str,
    /// Whether JSON omits the zero value. Kubernetes' protobuf always has such a field.
    pub(crate) omits_zero: bool,
    pub(crate) shape: Shape,
    /// The name of a message, or a built-in type such as `string` or `time`.
    pub(crate) kind: &'static str,
}

impl Field {
    fn parse(word: &'static str) -> Option<Self> {
        let (number, rest) = word.split_once(':')?;
        let (name, kind) = rest.split_once(':')?;
        let (shape, kind) = match kind.split_at_checked(2)? {
            ("[]", item) => (Shape::List, item),
            ("{}", item) => (Shape::Map, item),
            _ => (Shape::Single, kind),
        };
        let (name, omits_zero) = (name.trim_end_matches('?'), name.ends_with('?'));
        Some(Self { number: number.parse().ok()?, name, omits_zero, shape, kind })
    }
}

/// Returns the fields of a message such as `apps/v1.Deployment`.
pub(crate) fn fields(message: &str) -> Option<&'static [Field]> {
    MESSAGES.get(message).map(Vec::as_slice)
}
