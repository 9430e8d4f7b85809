//! Looks up DNS SRV records, which list the hosts and ports of a service, and PTR records, which list the names of an
//! address. The C library resolves host names.

mod resolv_conf;

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use simple_dns::rdata::{OPT, RData};
use simple_dns::{CLASS, Name, Packet, PacketFlag, Question, RCODE, TYPE, header_buffer};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UdpSocket};

use self::resolv_conf::ResolvConf;

/// The size of UDP replies that queries ask for. Replies of this size are not fragmented. (RFC 6891)
const UDP_BYTES: u16 = 1232;

/// An SRV record. (RFC 2782)
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ServiceRecord {
    /// Clients use the hosts with the lowest number that they can reach.
    pub priority: u16,
    /// The share of clients among hosts of the same priority.
    pub weight: u16,
    /// The host's name, without the dot at its end.
    pub host: String,
    /// Its port.
    pub port: u16,
}

/// A type of record that can be looked up.
trait Record: Ord + Sized {
    const TYPE: TYPE;

    /// Converts one answer. Returns `None` if the answer should be skipped.
    fn parse(data: &RData<'_>) -> io::Result<Option<Self>>;
}

impl Record for ServiceRecord {
    const TYPE: TYPE = TYPE::SRV;

    fn parse(data: &RData<'_>) -> io::Result<Option<Self>> {
        let RData::SRV(srv) = data else { return Ok(None) };
        let host = host_name(&srv.target).map_err(|InvalidHost(host)| {
            io::Error::new(ErrorKind::InvalidData, format!("an SRV record has the invalid host name {host:?}"))
        })?;
        // The target "." means that the service is not offered. (RFC 2782)
        Ok((!host.is_empty()).then_some(Self { priority: srv.priority, weight: srv.weight, host, port: srv.port }))
    }
}

/// The host name in a PTR record.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct PointerRecord(String);

impl Record for PointerRecord {
    const TYPE: TYPE = TYPE::PTR;

    fn parse(data: &RData<'_>) -> io::Result<Option<Self>> {
        let RData::PTR(pointer) = data else { return Ok(None) };
        // As in Go, an invalid name does not hide the valid ones.
        Ok(host_name(&pointer.0).ok().map(Self))
    }
}

/// A name with characters that a host name cannot have.
struct InvalidHost(String);

/// Returns `name` without its trailing dot.
fn host_name(name: &Name<'_>) -> Result<String, InvalidHost> {
    let host = name.to_string().trim_end_matches('.').to_owned();
    if host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
        Ok(host)
    } else {
        Err(InvalidHost(host))
    }
}

/// The result of looking up the TLS or the plaintext variant of a service.
#[derive(Debug)]
pub struct Offer {
    /// `https` or `http`.
    pub scheme: &'static str,
    /// The service's name in DNS.
    pub service: String,
    /// The records in order of priority. It is an error if no name server answers or there are no records.
    pub records: io::Result<Vec<ServiceRecord>>,
}

/// Looks up `_service-ssl._tcp.domain` and then `_service._tcp.domain`. `suffix` is appended to both service names.
pub async fn offers(service: &str, suffix: &str, domain: &str) -> [Offer; 2] {
    let offer = async |scheme, security| {
        let dash = if suffix.is_empty() { "" } else { "-" };
        let service = format!("{service}{security}{dash}{suffix}");
        let records = service_records(&service, domain).await;
        Offer { scheme, service, records }
    };
    [offer("https", "-ssl").await, offer("http", "").await]
}

/// The records of `_service._tcp.domain`, in order of priority.
async fn service_records(service: &str, domain: &str) -> io::Result<Vec<ServiceRecord>> {
    look_up(&ResolvConf::read()?, &format!("_{service}._tcp.{domain}")).await
}

/// Returns the names in the PTR records of `address`. Fails if there are none.
pub(crate) async fn pointer_records(address: IpAddr) -> io::Result<Vec<String>> {
    let (labels, zone): (Vec<String>, _) = match address {
        IpAddr::V4(ip) => (ip.octets().iter().rev().map(u8::to_string).collect(), "in-addr"),
        IpAddr::V6(ip) => (format!("{:032x}", ip.to_bits()).chars().rev().map(String::from).collect(), "ip6"),
    };
    let records = look_up(&ResolvConf::read()?, &format!("{}.{zone}.arpa.", labels.join("."))).await?;
    Ok(records.into_iter().map(|PointerRecord(name)| name).collect())
}

/// Tries `name` with the search domains, and returns the records of the first full name that has any.
async fn look_up<R: Record>(conf: &ResolvConf, name: &str) -> io::Result<Vec<R>> {
    let invalid = |error| io::Error::new(ErrorKind::InvalidInput, format!("{name}: {error}"));
    Name::new(name).map_err(invalid)?;
    let mut failure = io::Error::new(ErrorKind::NotFound, "no such host");
    for candidate in conf.candidates(name) {
        // The search domain may be too long, or may be a word of a comment.
        let Ok(candidate) = Name::new(&candidate) else { continue };
        match ask_servers(conf, candidate).await {
            Ok(records) if records.is_empty() => {}
            Ok(records) => return Ok(records),
            Err(error) => failure = error,
        }
    }
    Err(io::Error::new(failure.kind(), format!("lookup {name}: {failure}")))
}

/// Queries the name servers in turn until one gives a definite answer. The list is empty if `name` has no records.
async fn ask_servers<R: Record>(conf: &ResolvConf, name: Name<'_>) -> io::Result<Vec<R>> {
    static LOOKUPS: AtomicUsize = AtomicUsize::new(0);
    let mut id = [0; 2];
    getrandom::fill(&mut id).map_err(io::Error::other)?;
    let mut query = Packet::new_query(u16::from_ne_bytes(id));
    query.set_flags(PacketFlag::RECURSION_DESIRED);
    query.questions.push(Question::new(name, R::TYPE.into(), CLASS::IN.into(), false));
    *query.opt_mut() = Some(OPT { opt_codes: Vec::new(), udp_packet_size: UDP_BYTES, version: 0, flags: 0 });
    let mut servers = conf.servers.clone();
    if conf.rotates {
        servers.rotate_left(LOOKUPS.fetch_add(1, Ordering::Relaxed) % conf.servers.len());
    }
    let mut failure = ErrorKind::TimedOut.into();
    for server in (0..conf.attempts).flat_map(|_| 0..servers.len()) {
        match ask(conf, servers[server], &query).await.and_then(|reply| records(&reply, &query)) {
            Ok(records) => return Ok(records),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// Returns the reply of one server. Uses TCP if `conf` says so, or if the reply is too long for UDP.
async fn ask(conf: &ResolvConf, server: SocketAddr, query: &Packet<'_>) -> io::Result<Vec<u8>> {
    if !conf.uses_tcp {
        let reply = within(conf.timeout, ask_by_udp(server, query)).await?;
        if !is_truncated(&reply) {
            return Ok(reply);
        }
    }
    within(conf.timeout, ask_by_tcp(server, query)).await
}

async fn within<T>(timeout: Duration, exchange: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(timeout, exchange).await?
}

async fn ask_by_udp(server: SocketAddr, query: &Packet<'_>) -> io::Result<Vec<u8>> {
    let own: SocketAddr = if server.is_ipv4() { ([0; 4], 0).into() } else { ([0u16; 8], 0).into() };
    let socket = UdpSocket::bind(own).await?;
    // A connected socket receives nothing from other hosts.
    socket.connect(server).await?;
    socket.send(&query.build_bytes_vec().map_err(io::Error::other)?).await?;
    let mut buffer = vec![0; u16::MAX.into()];
    loop {
        let length = socket.recv(&mut buffer).await?;
        let reply = &buffer[..length];
        // A truncated reply may end inside a record, so only its header is checked.
        let is_ours = match is_truncated(reply) {
            true => header_buffer::id(reply).is_ok_and(|id| id == query.id()),
            false => Packet::parse(reply).is_ok_and(|reply| is_reply_to(&reply, query)),
        };
        if is_ours {
            return Ok(reply.to_vec());
        }
    }
}

async fn ask_by_tcp(server: SocketAddr, query: &Packet<'_>) -> io::Result<Vec<u8>> {
    let query = query.build_bytes_vec().map_err(io::Error::other)?;
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(query.len()).expect("a name is short");
    stream.write_all(&[&length.to_be_bytes(), query.as_slice()].concat()).await?;
    let mut reply = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut reply).await?;
    Ok(reply)
}

fn is_truncated(reply: &[u8]) -> bool {
    const HEADER_BYTES: usize = 12;
    reply.len() >= HEADER_BYTES && header_buffer::has_flags(reply, PacketFlag::TRUNCATION).is_ok_and(|is_set| is_set)
}

fn is_reply_to(reply: &Packet<'_>, query: &Packet<'_>) -> bool {
    let name = |packet: &Packet<'_>| packet.questions.first().map(|it| it.qname.to_string().to_ascii_lowercase());
    reply.id() == query.id() && reply.has_flags(PacketFlag::RESPONSE) && name(reply) == name(query)
}

/// The sorted records in `reply`. The list is empty if the name has none.
fn records<R: Record>(reply: &[u8], query: &Packet<'_>) -> io::Result<Vec<R>> {
    let invalid = |text: String| io::Error::new(ErrorKind::InvalidData, text);
    let reply = Packet::parse(reply).map_err(|error| invalid(error.to_string()))?;
    if !is_reply_to(&reply, query) {
        return Err(invalid("the DNS reply does not match the query".to_owned()));
    }
    let can_know =
        reply.has_flags(PacketFlag::AUTHORITATIVE_ANSWER) || reply.has_flags(PacketFlag::RECURSION_AVAILABLE);
    match reply.rcode() {
        RCODE::NoError if reply.answers.is_empty() && !can_know => return Err(invalid("lame referral".to_owned())),
        RCODE::NoError => {}
        RCODE::NameError => return Ok(Vec::new()),
        code => return Err(invalid(format!("the name server returned {code:?}"))),
    }
    let mut records = Vec::new();
    for answer in &reply.answers {
        records.extend(R::parse(&answer.rdata)?);
    }
    records.sort();
    Ok(records)
}

#[cfg(test)]
mod tests;
