use simple_dns::ResourceRecord;
use simple_dns::rdata::SRV;
use tokio::net::TcpListener;

use super::*;

/// The only name that has records.
const KNOWN: &str = "_etcd-client._tcp.etcd.svc.example.com";

/// The correct reply to `query`, with `hosts` as the records of [`KNOWN`] in descending order of priority.
fn reply_with(query: &[u8], hosts: &[&'static str]) -> Vec<u8> {
    let mut reply = Packet::parse(query).unwrap().into_reply();
    reply.set_flags(PacketFlag::RECURSION_AVAILABLE);
    let name = reply.questions[0].qname.clone();
    if name.to_string() == KNOWN {
        for (priority, host) in (1..=2).rev().zip(hosts) {
            let srv = RData::SRV(SRV { priority, weight: 5, port: 2379, target: Name::new_unchecked(host) });
            reply.answers.push(ResourceRecord::new(name.clone(), CLASS::IN, 60, srv));
        }
    } else {
        *reply.rcode_mut() = RCODE::NameError;
    }
    reply.build_bytes_vec().unwrap()
}

fn reply(query: &[u8]) -> Vec<u8> {
    reply_with(query, &["b.example.com", "a.example.com"])
}

/// A reply without records.
fn empty(query: &[u8], code: RCODE) -> Vec<u8> {
    let mut reply = Packet::parse(query).unwrap().into_reply();
    *reply.rcode_mut() = code;
    reply.build_bytes_vec().unwrap()
}

/// Starts a name server that sends the datagrams `over_udp` returns, and correct replies over TCP.
async fn name_server(over_udp: fn(&[u8]) -> Vec<Vec<u8>>) -> SocketAddr {
    let (listener, socket) = loop {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        if let Ok(socket) = UdpSocket::bind(listener.local_addr().unwrap()).await {
            break (listener, socket);
        }
    };
    let address = socket.local_addr().unwrap();
    tokio::spawn(async move {
        let mut query = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut query).await {
            for datagram in over_udp(&query[..length]) {
                socket.send_to(&datagram, client).await.unwrap();
            }
        }
    });
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            let mut query = vec![0; stream.read_u16().await.unwrap().into()];
            stream.read_exact(&mut query).await.unwrap();
            let reply = reply(&query);
            stream.write_u16(reply.len().try_into().unwrap()).await.unwrap();
            stream.write_all(&reply).await.unwrap();
        }
    });
    address
}

/// The hosts that `servers` return for `name`, or the error, with the settings of the resolv.conf `text`.
async fn hosts(servers: &[SocketAddr], text: &str, name: &str) -> String {
    let conf = ResolvConf { servers: servers.to_vec(), ..ResolvConf::parse(text, "") };
    match look_up::<ServiceRecord>(&conf, name).await {
        Ok(records) => records.into_iter().map(|record| record.host).collect::<Vec<_>>().join(" "),
        Err(error) => error.to_string(),
    }
}

const FOUND: &str = "a.example.com b.example.com";

#[tokio::test]
async fn records_come_in_order_of_priority() {
    let conf = ResolvConf { servers: vec![name_server(|it| vec![reply(it)]).await], ..ResolvConf::parse("", "") };
    let record = |priority, host: &str| ServiceRecord { priority, weight: 5, host: host.to_owned(), port: 2379 };
    assert_eq!(
        look_up::<ServiceRecord>(&conf, KNOWN).await.unwrap(),
        [record(1, "a.example.com"), record(2, "b.example.com")]
    );
}

#[tokio::test]
async fn search_domains_complete_a_name_without_a_trailing_dot() {
    let servers = [name_server(|it| vec![reply(it)]).await];
    let text = "search default.svc.example.com # ours example.com\noptions ndots:5";
    assert_eq!(hosts(&servers, text, "_etcd-client._tcp.etcd.svc").await, FOUND);
    assert_eq!(hosts(&servers, text, KNOWN).await, FOUND);
    assert_eq!(hosts(&servers, text, &format!("{KNOWN}.")).await, FOUND);
    let error = hosts(&servers, text, "_etcd-client._tcp.etcd.svc.").await;
    assert_eq!(error, "lookup _etcd-client._tcp.etcd.svc.: no such host");
}

#[tokio::test]
async fn the_next_server_is_queried_unless_the_answer_is_definite() {
    let good = name_server(|it| vec![reply(it)]).await;
    let failing = name_server(|it| vec![empty(it, RCODE::ServerFailure)]).await;
    let lame = name_server(|it| vec![empty(it, RCODE::NoError)]).await;
    let denying = name_server(|it| vec![empty(it, RCODE::NameError)]).await;
    assert_eq!(hosts(&[failing, lame, good], "", KNOWN).await, FOUND);
    assert!(hosts(&[denying, good], "", KNOWN).await.ends_with("no such host"));
    assert!(hosts(&[failing], "", KNOWN).await.ends_with("the name server returned ServerFailure"));
    let silent = name_server(|_| vec![]).await;
    assert!(hosts(&[silent], "options timeout:1 attempts:1", KNOWN).await.ends_with("timed out"));
    assert_eq!(hosts(&[silent], "options use-vc", KNOWN).await, FOUND);
}

#[tokio::test]
async fn stray_datagrams_are_skipped() {
    let noisy = name_server(|query| {
        let mut other_id = empty(query, RCODE::NameError);
        other_id[0] ^= 1;
        vec![vec![1], query.to_vec(), other_id, reply(query)]
    });
    assert_eq!(hosts(&[noisy.await], "options attempts:1", KNOWN).await, FOUND);
}

#[tokio::test]
async fn a_reply_that_is_cut_inside_a_record_is_fetched_over_tcp() {
    let cutting = name_server(|query| {
        let mut cut = reply(query);
        cut.truncate(cut.len() - 20);
        cut[2] |= 0b10; // The flag TC.
        vec![cut]
    });
    assert_eq!(hosts(&[cutting.await], "", KNOWN).await, FOUND);
}

#[tokio::test]
async fn a_target_must_be_a_host_name() {
    let odd = name_server(|it| vec![reply_with(it, &["a,b=c"])]).await;
    assert!(hosts(&[odd], "", KNOWN).await.ends_with("invalid host name \"a,b=c\""));
    let root = name_server(|it| vec![reply_with(it, &[""])]).await;
    assert!(hosts(&[root], "", KNOWN).await.ends_with("no such host"));
}
