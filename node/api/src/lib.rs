//! The etcd v3 client API as protobuf types, and the envelope of Quorate's peer protocol.
//!
//! Modules are named after the protobuf packages. Without the `grpc` feature, the package contains only the messages,
//! which is all that the simulator and the checker need. `bytes` fields are [`bytes::Bytes`], so decoding from a
//! `Bytes` does not copy them.
//!
//! The test `tests/generated.rs` generates the code in `generated/` from `../proto`, so a build does not need a
//! protobuf compiler.
#![allow(missing_docs, reason = "generated from .proto files; the comments there are the documentation")]
#![allow(clippy::all, clippy::pedantic, unreachable_pub, reason = "generated")]

#[cfg(feature = "grpc")]
pub mod encoded;

/// The descriptors of every package that clients see, as an encoded `FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

/// Key-value pairs and watch events.
pub mod mvccpb {
    include!("generated/mvccpb.rs");
}

/// Users, roles and permissions.
pub mod authpb {
    include!("generated/authpb.rs");
}

/// The services and messages of an etcd server.
pub mod etcdserverpb {
    include!("generated/etcdserverpb.rs");
}

/// The lock service.
pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
}

/// The election service.
pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
}

/// Standard gRPC packages.
pub mod grpc {
    #[allow(missing_docs)]
    pub mod health {
        pub mod v1 {
            include!("generated/grpc.health.v1.rs");
        }
    }
}

/// Quorate's own packages.
pub mod quorate {
    pub mod archive {
        pub mod v1 {
            include!("generated/quorate.archive.v1.rs");
        }
    }

    pub mod flags {
        pub mod v1 {
            include!("generated/quorate.flags.v1.rs");
        }
    }

    pub mod overrides {
        pub mod v1 {
            include!("generated/quorate.overrides.v1.rs");
        }
    }

    pub mod peer {
        pub mod v1 {
            include!("generated/quorate.peer.v1.rs");
        }
    }

    pub mod quota {
        pub mod v1 {
            include!("generated/quorate.quota.v1.rs");
        }
    }

    pub mod restore {
        pub mod v1 {
            include!("generated/quorate.restore.v1.rs");
        }
    }

    pub mod traffic {
        pub mod v1 {
            include!("generated/quorate.traffic.v1.rs");
        }
    }

    pub mod upgrade {
        pub mod v1 {
            include!("generated/quorate.upgrade.v1.rs");
        }
    }

    pub mod usage {
        pub mod v1 {
            include!("generated/quorate.usage.v1.rs");
        }
    }
}
