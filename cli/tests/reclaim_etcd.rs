//! Tests `reclaim` on a real etcd cluster, whose files shrink only in a defragmentation.

use std::net::{Shutdown, TcpListener, TcpStream};
use std::time::Duration;
use std::{io, thread};

use quorate_launcher::{ClusterState, Member, Process, arguments, free_port, initial_cluster, programs};

use crate::processes::ctl;

/// Starts a load balancer that gives each connection to the next of `targets`. Returns its address.
fn balance(targets: [String; 3]) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for (client, target) in listener.incoming().zip(targets.iter().cycle()) {
            let (client, server) = (client.unwrap(), TcpStream::connect(target).unwrap());
            for (mut from, mut to) in [(client.try_clone().unwrap(), server.try_clone().unwrap()), (server, client)] {
                to.set_nodelay(true).unwrap();
                thread::spawn(move || {
                    // Either side may reset its connection.
                    let _ = io::copy(&mut from, &mut to);
                    let _ = to.shutdown(Shutdown::Write);
                });
            }
        }
    });
    address
}

#[test]
#[ignore = "needs etcd"]
fn etcd_is_defragmented_with_the_leader_last() {
    let directory = tempfile::tempdir().unwrap();
    let url = || format!("http://127.0.0.1:{}", free_port().unwrap());
    let members = ["m1", "m2", "m3"].map(|name| Member::new(name, directory.path().join(name), url(), url()));
    let _processes = members.each_ref().map(|member| {
        let mut command = programs::command(programs::etcd("etcd"));
        command.args(arguments(member.flags(&initial_cluster(&members), ClusterState::New)));
        let mut process = Process::new("etcd", directory.path().join(format!("{}.log", member.name)));
        process.start(command.arg("--quota-backend-bytes=2000000")).unwrap();
        process
    });
    let all = members.each_ref().map(Member::client_address).join(",");
    let run = |endpoints: &str, line: &str| {
        let output = ctl(endpoints, &Vec::from_iter(line.split(' ').chain(["--command-timeout=60s"])));
        (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    };
    let put = |endpoints: &str, key: &str| run(endpoints, &format!("put {key} {}", "v".repeat(100_000)));
    assert_eq!(run(&all, "put /shop/1 paid").0, 0);
    assert_eq!(run(&all, "move-leader m1").0, 0);
    let mut keys = (0..100).map(|number| format!("/jobs/{number}"));
    let mut fill = || {
        let refusal = keys.by_ref().map(|key| put(&all, &key)).find(|(code, _)| {
            // etcd checks its quota against the file, which it writes every 100 ms.
            thread::sleep(Duration::from_millis(100));
            *code != 0
        });
        assert!(refusal.unwrap().1.contains("database space exceeded"));
    };
    fill();

    let (code, output) = run(&all, "reclaim --dry-run");
    assert!(code == 0 && output.starts_with("Would discard all history before revision "), "{output}");
    assert!(output.ends_with("Would defragment m2.\nWould defragment m3.\nWould defragment m1.\n"), "{output}");
    // A defragmentation makes some room even if all data is live.
    let (code, output) = loop {
        match run(&all, "reclaim") {
            (0, _) => fill(),
            failed => break failed,
        }
    };
    assert!(code == 1 && output.contains("its quota is 2.0 MB. To find the largest prefixes"), "{output}");

    assert_eq!(run(&all, "del /jobs/ --prefix").0, 0);
    let balancer = balance(members.each_ref().map(|member| member.client_address().to_owned()));
    let (code, output) = run(&balancer, "reclaim --yes");
    assert!(code == 0 && output.contains("Defragmenting m2.\nDefragmenting m3.\nDefragmenting m1.\n"), "{output}");
    assert_eq!(run(&all, "get --from-key / --keys-only").1, "/shop/1\n\n");
    for member in &members {
        assert_eq!(put(member.client_address(), "/jobs/again"), (0, "OK\n".to_owned()));
    }
}
