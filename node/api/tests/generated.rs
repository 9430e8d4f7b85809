//! Checks that the code in `src/generated` matches the .proto files. After you change them, regenerate it with
//! `QUORATE_GENERATE=1 cargo test -p quorate-api --features generate`.

use std::collections::BTreeMap;
use std::path::Path;
use std::{env, fs};

use prost::Message as _;

const PROTOS: [&str; 15] = [
    "mvccpb/kv.proto",
    "authpb/auth.proto",
    "etcdserverpb/rpc.proto",
    "v3lockpb/v3lock.proto",
    "v3electionpb/v3election.proto",
    "grpc/health/v1/health.proto",
    "quorate/archive/v1/archive.proto",
    "quorate/flags/v1/flags.proto",
    "quorate/overrides/v1/overrides.proto",
    "quorate/peer/v1/peer.proto",
    "quorate/quota/v1/quota.proto",
    "quorate/restore/v1/restore.proto",
    "quorate/traffic/v1/traffic.proto",
    "quorate/upgrade/v1/upgrade.proto",
    "quorate/usage/v1/usage.proto",
];

/// Writes messages, services and descriptors into `folder`.
fn generate(folder: &Path) {
    let files = protox::compile(PROTOS, ["proto"]).expect("the .proto files are right");
    // What clients may know of the API, for reflection and JSON: all packages but the peers'.
    let mut public = files.clone();
    public.file.retain(|file| !file.package().starts_with("quorate.peer."));
    public.file.iter_mut().for_each(|file| file.source_code_info = None);
    fs::write(folder.join("descriptors.bin"), public.encode_to_vec()).expect("the folder can be written");
    let mut config = prost_build::Config::new();
    // Values travel as shared buffers; maps keep their order so that equal messages encode equally.
    config.bytes(["."]).btree_map(["."]);
    tonic_prost_build::configure()
        .client_mod_attribute(".", "#[cfg(feature = \"grpc\")]")
        .server_mod_attribute(".", "#[cfg(feature = \"grpc\")]")
        .emit_rerun_if_changed(false)
        .out_dir(folder)
        .compile_fds_with_config(files, config)
        .expect("the .proto files can be compiled");
}

fn contents(folder: &Path) -> BTreeMap<String, Vec<u8>> {
    let files = fs::read_dir(folder).expect("the folder exists").map(|file| file.expect("the folder can be read"));
    files
        .map(|file| (file.file_name().to_string_lossy().into_owned(), fs::read(file.path()).expect("it can be read")))
        .collect()
}

#[test]
fn the_generated_code_is_current() {
    let committed = Path::new("src/generated");
    if env::var_os("QUORATE_GENERATE").is_some() {
        fs::create_dir_all(committed).expect("the folder can be made");
        generate(committed);
    }
    let folder = tempfile::tempdir().expect("there is a folder for temporary files");
    generate(folder.path());
    let (committed, generated) = (contents(committed), contents(folder.path()));
    assert!(committed.keys().eq(generated.keys()), "{:?} are committed", committed.keys());
    for (name, bytes) in &generated {
        // The difference itself would fill pages.
        assert!(committed[name] == *bytes, "{name} is not what the .proto files give: see the head of this test");
    }
}
