//! Measures servers as they run in production: with etcd's Go client, mutual TLS, larger values and lists.
//!
//! The load comes from the Go program in `jepsen/clients/go/load`.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use clap::{Args, ValueEnum};
use quorate_cli::failure::Failure;
use quorate_launcher::{Authority, Identity};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::unix::pipe;

use crate::Setup;
use crate::cluster::{Cluster, Data};
use crate::comparison::{Binaries, Server, grouped, table, turns};
use crate::deadline::{HANG_TIMEOUT, bounded, within};
use crate::kubernetes::measurement::ms;
use crate::report::median;

/// The flags of `quorate-load production`.
#[derive(Debug, Args)]
#[command(mut_arg("members", |members| members.default_value("3")))]
pub(crate) struct Flags {
    #[command(flatten)]
    setup: Setup,
    #[command(flatten)]
    binaries: Binaries,
    /// The load generator, built from jepsen/clients/go/load
    #[arg(long)]
    go_client: PathBuf,
    /// Workloads to measure
    #[arg(long, value_enum, value_delimiter = ',', default_value = "put,put-10k,get,list,put-single")]
    rows: Vec<Workload>,
    /// Number of measurements of each server. The servers alternate
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Duration of each measurement
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
}

/// The workloads share a cluster and run in this order. Those that write the most come last, so that the background
/// work that they cause does not slow the others down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Workload {
    /// Lists of 500 values of 2 kB, by 8 clients
    List,
    /// Linearizable gets by 256 clients
    Get,
    /// Puts of 256 bytes by one client
    PutSingle,
    /// Puts of 256 bytes by 256 clients
    Put,
    /// Puts of 10 kB by 64 clients
    #[value(name = "put-10k")]
    PutLarge,
}

impl Workload {
    fn title(self) -> &'static str {
        match self {
            Self::List => "list of 500 values of 2 kB, 8 clients",
            Self::Get => "linearizable get, 256 clients",
            Self::PutSingle => "put, one client",
            Self::Put => "put, 256 B, 256 clients",
            Self::PutLarge => "put, 10 kB, 64 clients",
        }
    }

    /// Returns the Go program's arguments.
    fn arguments(self) -> [&'static str; 3] {
        match self {
            Self::List => ["-op=list", "-clients=8", "-value-bytes=2000"],
            Self::Get => ["-op=get", "-clients=256", "-value-bytes=256"],
            Self::PutSingle => ["-op=put", "-clients=1", "-value-bytes=256"],
            Self::Put => ["-op=put", "-clients=256", "-value-bytes=256"],
            Self::PutLarge => ["-op=put", "-clients=64", "-value-bytes=10000"],
        }
    }
}

/// The result of one measurement, or the medians of several.
#[derive(Clone, Copy, Debug, Default)]
struct Sample {
    calls_per_second: f64,
    p50_micros: f64,
    p99_micros: f64,
    /// The CPU time of all members per call.
    server_micros: f64,
    /// The client's percentage of the CPU time that the client and the members used together.
    client_percent: f64,
    failed: f64,
}

impl Sample {
    /// Returns the medians of `samples`, and the sum of their failed calls.
    fn combine(samples: &[Sample]) -> Sample {
        let of = |field: fn(&Sample) -> f64| median(samples.iter().map(field).collect()).unwrap_or(f64::NAN);
        Sample {
            calls_per_second: of(|sample| sample.calls_per_second),
            p50_micros: of(|sample| sample.p50_micros),
            p99_micros: of(|sample| sample.p99_micros),
            server_micros: of(|sample| sample.server_micros),
            client_percent: of(|sample| sample.client_percent),
            failed: samples.iter().map(|sample| sample.failed).sum(),
        }
    }

    fn cells(&self) -> Vec<String> {
        let latency = |micros: f64| ms(Duration::from_micros(micros as u64));
        vec![
            grouped(self.calls_per_second),
            latency(self.p50_micros),
            latency(self.p99_micros),
            format!("{} µs", grouped(self.server_micros)),
            format!("{:.0}%", self.client_percent),
            grouped(self.failed),
        ]
    }
}

/// The samples of each workload, by the server's index.
type Samples = BTreeMap<(Workload, usize), Vec<Sample>>;

/// Runs `quorate-load production`.
pub(crate) async fn production(flags: &Flags) -> Result<(), Failure> {
    let servers = flags.binaries.servers();
    let workloads = Workload::value_variants().iter().filter(|workload| flags.rows.contains(workload));
    for &members in &flags.setup.members {
        let mut samples = Samples::new();
        for (run, index, server) in turns(&servers, flags.runs) {
            let dir = flags.setup.dir.join(format!("production-{members}-{run}-{index}"));
            let _data = Data(Some(dir.clone()));
            let identity =
                Authority::new(&dir).and_then(|ca| ca.issue("shared", None, &["127.0.0.1"])).map_err(Failure::error)?;
            let cluster = Cluster::new(&flags.setup, &server.binary, members, &dir, &[])?;
            let cluster = cluster.start_with_tls(&identity).await?;
            for &workload in workloads.clone() {
                let sample = measure(flags, &cluster, &identity, workload).await;
                let sample = sample.map_err(|e| Failure::error(format!("{}: {e}", flags.go_client.display())))?;
                eprintln!("run {}, {}, {}: {}", run + 1, server.name, workload.title(), sample.cells().join(" | "));
                samples.entry((workload, index)).or_default().push(sample);
            }
        }
        println!("\nMembers: {members}. Runs: {} of {} s.\n", flags.runs, flags.seconds);
        print!("{}", render(&flags.rows, &servers, &samples));
    }
    Ok(())
}

async fn measure(flags: &Flags, cluster: &Cluster, tls: &Identity, workload: Workload) -> io::Result<Sample> {
    let mut command = Command::new(&flags.go_client);
    command.args(workload.arguments()).arg(format!("-duration={}s", flags.seconds));
    command.arg("-cacert").arg(&tls.ca_file).arg("-cert").arg(&tls.file).arg("-key").arg(&tls.file);
    let mut client = GoClient::start(command.args(cluster.endpoints()))?;
    bounded(client.line()).await?;
    let before = cluster.cpu_micros();
    let line = within(Duration::from_secs(flags.seconds) + HANG_TIMEOUT, client.line()).await?;
    let server_micros = (cluster.cpu_micros() - before) as f64;
    let numbers: Result<Vec<f64>, _> = line.split(' ').map(str::parse).collect();
    let Ok(&[calls, failed, micros, p50_micros, p99_micros, client_micros]) = numbers.as_deref() else {
        return Err(io::Error::other(format!("unexpected output: {line}")));
    };
    Ok(Sample {
        calls_per_second: calls / micros * 1e6,
        p50_micros,
        p99_micros,
        server_micros: server_micros / calls,
        client_percent: 100.0 * client_micros / (client_micros + server_micros),
        failed,
    })
}

/// The running Go program. It prints one line when its measurement starts, and one with the results. Dropping it kills it.
struct GoClient {
    child: Child,
    lines: Lines<BufReader<pipe::Receiver>>,
}

impl GoClient {
    fn start(command: &mut Command) -> io::Result<Self> {
        let mut child = command.stdin(Stdio::null()).stdout(Stdio::piped()).spawn()?;
        let stdout = pipe::Receiver::from_owned_fd(child.stdout.take().expect("stdout is a pipe").into())?;
        Ok(Self { child, lines: BufReader::new(stdout).lines() })
    }

    async fn line(&mut self) -> io::Result<String> {
        self.lines.next_line().await?.ok_or_else(|| io::Error::other("exited without a result"))
    }
}

impl Drop for GoClient {
    fn drop(&mut self) {
        let _ = (self.child.kill(), self.child.wait());
    }
}

/// Formats the medians, followed by their ratios to etcd and the ranges of those ratios, if etcd and another server were measured.
fn render(workloads: &[Workload], servers: &[Server], samples: &Samples) -> String {
    let sample = |workload, index| Sample::combine(&samples[&(workload, index)]);
    let mut rows = Vec::new();
    for &workload in workloads {
        for (index, server) in servers.iter().enumerate() {
            rows.push([vec![workload.title().into(), server.name.clone()], sample(workload, index).cells()].concat());
        }
    }
    let header = [
        "Workload",
        "Server",
        "Calls per second",
        "Median latency",
        "p99 latency",
        "Server CPU per call",
        "Client's share of CPU",
        "Failed calls",
    ];
    let medians = table(&header, &rows);
    if servers.len() < 2 || !servers[0].is_etcd {
        return medians;
    }
    type Field = fn(&Sample) -> f64;
    let mut fields: Vec<(&str, Workload, Field)> =
        workloads.iter().map(|&workload| (workload.title(), workload, (|it| it.calls_per_second) as Field)).collect();
    if workloads.contains(&Workload::Put) {
        fields.push(("server CPU per put, 256 clients (lower is better)", Workload::Put, |it| it.server_micros));
    }
    let compare = |title: &str, cell: &dyn Fn(Workload, usize, Field) -> String| {
        let header: Vec<_> = [title].into_iter().chain(servers[1..].iter().map(|it| it.name.as_str())).collect();
        let row = |&(title, workload, of): &(&str, Workload, Field)| {
            [title.to_owned()].into_iter().chain((1..servers.len()).map(|index| cell(workload, index, of))).collect()
        };
        table(&header, &fields.iter().map(row).collect::<Vec<_>>())
    };
    let ratio = |workload, index, of: Field| format!("{:.2}", of(&sample(workload, index)) / of(&sample(workload, 0)));
    let range = |workload, index, of: Field| {
        let runs = samples[&(workload, index)].iter().zip(&samples[&(workload, 0)]);
        let ratios = runs.map(|(ours, etcd)| of(ours) / of(etcd));
        format!("{:.2} to {:.2}", ratios.clone().fold(f64::NAN, f64::min), ratios.fold(f64::NAN, f64::max))
    };
    format!("{medians}\n{}\n{}", compare("Ratio to etcd", &ratio), compare("Range of the ratios within runs", &range))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_build_is_compared_with_etcd_by_its_medians() {
        let servers = ["etcd", "old", "new"];
        let servers = servers.map(|name| Server { name: name.into(), binary: name.into(), is_etcd: name == "etcd" });
        let sample = |rate: f64| Sample { calls_per_second: rate, server_micros: 1e6 / rate, ..Sample::default() };
        let runs = [[100.0, 900.0, 50.0], [200.0; 3], [1.0, 400.0, 500.0]];
        let samples = (0..3).map(|index| ((Workload::Put, index), runs[index].map(sample).to_vec())).collect();
        let ratios = "\
| Ratio to etcd | old | new |
|---|---|---|
| put, 256 B, 256 clients | 2.00 | 4.00 |
| server CPU per put, 256 clients (lower is better) | 0.50 | 0.25 |

| Range of the ratios within runs | old | new |
|---|---|---|
| put, 256 B, 256 clients | 0.22 to 4.00 | 0.01 to 10.00 |
| server CPU per put, 256 clients (lower is better) | 0.25 to 4.50 | 0.10 to 100.00 |
";
        let text = render(&[Workload::Put], &servers, &samples);
        assert!(text.ends_with(ratios), "{text}");
    }
}
