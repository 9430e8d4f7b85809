//! Maps the paths under `/v3/` to the descriptors of their gRPC methods.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use prost_reflect::{DescriptorPool, MethodDescriptor};
use quorate_member::rpc::Rpc;

/// The method for each path. It is built on first use to save memory, because most members never need it.
pub(super) static METHODS: LazyLock<BTreeMap<&str, MethodDescriptor>> = LazyLock::new(|| {
    let paths =
        |(rpc, method): (Rpc, MethodDescriptor)| rpc.row().json_paths.iter().map(move |path| (*path, method.clone()));
    descriptors().into_iter().flat_map(paths).collect()
});

/// Returns the methods in the .proto files.
fn descriptors() -> Vec<(Rpc, MethodDescriptor)> {
    let pool = DescriptorPool::decode(quorate_api::DESCRIPTORS).expect("the build generates valid descriptors");
    let mut methods = Vec::new();
    for service in pool.services() {
        for method in service.methods() {
            let path = format!("/{}/{}", service.full_name(), method.name());
            methods.push((Rpc::at(&path).unwrap_or_else(|| panic!("the table of RPCs lacks {path}")), method));
        }
    }
    methods
}

#[cfg(test)]
mod tests {
    use quorate_member::rpc::Shape;

    use super::*;

    #[test]
    fn the_table_of_rpcs_agrees_with_the_proto_files() {
        let mut undescribed = Rpc::ALL.to_vec();
        for (rpc, method) in descriptors() {
            assert_eq!(method.is_client_streaming(), rpc.row().shape == Shape::BidiStream, "{rpc:?}");
            assert_eq!(method.is_server_streaming(), rpc.row().shape != Shape::Unary, "{rpc:?}");
            undescribed.retain(|other| *other != rpc);
        }
        assert_eq!(undescribed, [Rpc::Reflection, Rpc::ReflectionAlpha]);
    }

    #[test]
    fn no_two_methods_have_the_same_json_path() {
        assert_eq!(METHODS.len(), Rpc::ALL.iter().flat_map(|rpc| rpc.row().json_paths).count());
    }
}
