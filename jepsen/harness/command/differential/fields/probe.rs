//! A request with the steps that show its effect, and the variants of that request.

use std::collections::{BTreeMap, BTreeSet};

use prost_reflect::{Kind, MessageDescriptor};
use serde_json::Value;

use super::step::{self, Call, Step};
use crate::differential::cluster::Options;

/// Probes that run in order on the same two clusters.
pub(super) struct Group {
    pub(super) members: usize,
    pub(super) options: Options,
    /// How often a difference must occur. It is more than 1 only if the probes race with one of the servers' timers.
    pub(super) attempts: usize,
    pub(super) probes: Vec<Probe>,
}

impl Group {
    /// Returns a group for one member with the usual flags.
    pub(super) fn new(probes: Vec<Probe>) -> Self {
        Self { members: 1, options: Options::default(), attempts: 1, probes }
    }
}

pub(super) struct Probe {
    /// The steps that run once, before all variants.
    pub(super) given: Vec<Step>,
    /// The steps that restore the state before each variant.
    pub(super) before: Vec<Step>,
    /// The request with all of its fields.
    pub(super) subject: Call,
    /// The steps that show what each variant has done.
    pub(super) after: Vec<Step>,
    /// The fields that no variant leaves out.
    kept: &'static [&'static str],
}

/// The variants of a request that differ in the fields of one of its messages.
pub(super) struct Family {
    /// The path of that message, such as `KV/Txn.compare`.
    pub(super) path: String,
    /// The path of each field. For an enum it includes the value, as in `KV/Txn.compare.result=LESS`.
    pub(super) labels: BTreeMap<String, String>,
    /// The whole request for each subset of the fields.
    pub(super) variants: BTreeMap<BTreeSet<String>, Value>,
}

impl Probe {
    pub(super) fn new(subject: Call) -> Self {
        Self { given: Vec::new(), before: Vec::new(), subject, after: Vec::new(), kept: &[] }
    }

    pub(super) fn given(mut self, steps: impl IntoIterator<Item: Into<Step>>) -> Self {
        self.given.extend(steps.into_iter().map(Into::into));
        self
    }

    pub(super) fn before(mut self, steps: impl IntoIterator<Item: Into<Step>>) -> Self {
        self.before.extend(steps.into_iter().map(Into::into));
        self
    }

    pub(super) fn after(mut self, steps: impl IntoIterator<Item: Into<Step>>) -> Self {
        self.after.extend(steps.into_iter().map(Into::into));
        self
    }

    pub(super) fn keeping(self, kept: &'static [&'static str]) -> Self {
        Self { kept, ..self }
    }

    /// Returns the step that sends a variant.
    pub(super) fn step(&self, request: &Value) -> Step {
        let mut call = self.subject.clone();
        call.request = request.clone();
        call.into()
    }

    /// Returns a family for the request, and one for each message in it. Of a list, only the first item varies.
    pub(super) fn families(&self) -> Vec<Family> {
        self.families_at(&self.subject.method.input(), step::name(self.subject.method), "")
    }

    fn families_at(&self, message: &MessageDescriptor, path: String, pointer: &str) -> Vec<Family> {
        let fields = self.subject.request.pointer(pointer).and_then(Value::as_object).expect("a message is an object");
        let (mut families, mut labels) = (Vec::new(), BTreeMap::new());
        for (name, value) in fields {
            let field = message.get_field_by_name(name).unwrap_or_else(|| panic!("{path} has no field {name}"));
            let mut label = format!("{path}.{name}");
            match field.kind() {
                Kind::Message(inner) => {
                    let pointer = format!("{pointer}/{name}{}", if field.is_list() { "/0" } else { "" });
                    families.extend(self.families_at(&inner, label.clone(), &pointer));
                }
                Kind::Enum(_) => label.extend(["=", value.get(0).unwrap_or(value).as_str().expect("a value's name")]),
                _ => {}
            }
            labels.insert(name.clone(), label);
        }
        let variant = |subset: BTreeSet<String>| {
            let mut request = self.subject.request.clone();
            let fields = request.pointer_mut(pointer).and_then(Value::as_object_mut).expect("it was found above");
            fields.retain(|name, _| subset.contains(name));
            (subset, request)
        };
        let variants = self.subsets(&labels.keys().map(String::as_str).collect::<Vec<_>>()).map(variant).collect();
        families.push(Family { path, labels, variants });
        families
    }

    /// Returns the subsets that lack at most one field, or have at most two. The key and its range end do not count,
    /// because other fields do nothing without them.
    fn subsets(&self, names: &[&str]) -> impl Iterator<Item = BTreeSet<String>> {
        (0..1_u32 << names.len()).filter_map(move |mask| {
            let chosen = || {
                names
                    .iter()
                    .enumerate()
                    .filter(|(at, name)| (mask >> at) & 1 == 1 || self.kept.contains(name))
                    .map(|(_, name)| *name)
            };
            let (count, keys) = (chosen().count(), chosen().filter(|name| ["key", "range_end"].contains(name)).count());
            let is_small = count <= 2 || (chosen().any(|name| name == "key") && count - keys <= 2);
            (is_small || count + 1 >= names.len()).then(|| chosen().map(str::to_owned).collect())
        })
    }
}
