//! What a load waits for: the processors of this machine, or the syncs of the server's log.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Time limit for reading the metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(2);
/// Limit of their size, in bytes.
const METRICS_BYTES_MAX: u64 = 16 << 20;

/// The counters at one time.
pub struct Counters {
    at: Instant,
    /// Idle time and all time of the processors, in ticks.
    processors: Option<[f64; 2]>,
    /// The number of syncs, and their time in seconds.
    syncs: Option<[f64; 2]>,
}

impl Counters {
    /// Reads the counters of this machine, and those of the server at `endpoint`.
    pub async fn read(endpoint: &str) -> Counters {
        let metrics = tokio::time::timeout(METRICS_TIMEOUT, metrics(endpoint)).await;
        let stat = std::fs::read_to_string("/proc/stat").unwrap_or_default();
        let syncs = metrics.ok().and_then(Result::ok).and_then(|metrics| syncs(&metrics));
        Counters { at: Instant::now(), processors: processors(&stat), syncs }
    }

    /// Describes the time since `before`, in which the server did `operations`.
    pub fn since(&self, before: &Counters, operations: u64) -> String {
        let grown = |now: Option<[f64; 2]>, before: Option<[f64; 2]>| {
            let ([first, second], before) = (now?, before?);
            Some([first - before[0], second - before[1]]).filter(|grown| grown[1] > 0.0)
        };
        let mut text = String::new();
        if let Some([idle, all]) = grown(self.processors, before.processors) {
            let _ =
                writeln!(text, "machine  processors idle {:.0} % of the time", 100.0 * idle / all);
        }
        if let Some([count, seconds]) = grown(self.syncs, before.syncs) {
            let _ = writeln!(
                text,
                "log      {:.1} operations per sync, {:.2} ms per sync, in a sync {:.0} % of the time",
                operations as f64 / count,
                1e3 * seconds / count,
                100.0 * seconds / (self.at - before.at).as_secs_f64()
            );
        }
        text
    }
}

async fn metrics(endpoint: &str) -> std::io::Result<String> {
    let mut connection = TcpStream::connect(endpoint).await?;
    // With HTTP/1.0, the response has no chunks, and the server closes the connection after it.
    let request = format!("GET /metrics HTTP/1.0\r\nHost: {endpoint}\r\n\r\n");
    connection.write_all(request.as_bytes()).await?;
    let mut response = String::new();
    connection.take(METRICS_BYTES_MAX).read_to_string(&mut response).await?;
    Ok(response)
}

fn syncs(metrics: &str) -> Option<[f64; 2]> {
    let value = |part: &str| {
        let name = format!("etcd_disk_wal_fsync_duration_seconds_{part} ");
        metrics.lines().find_map(|line| line.strip_prefix(&name)?.parse().ok())
    };
    Some([value("count")?, value("sum")?])
}

/// Reads the first line of `/proc/stat`. A processor that waits for a disk is idle.
fn processors(stat: &str) -> Option<[f64; 2]> {
    let fields = stat.lines().next()?.split_whitespace().skip(1);
    // The fields after these eight are part of the first two.
    let ticks: Vec<f64> = fields.take(8).map_while(|field| field.parse().ok()).collect();
    Some([ticks.get(3)? + ticks.get(4)?, ticks.iter().sum()])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_growth_of_counters_is_reported() {
        let counters = |at, stat: &str, count: &str, sum: &str| {
            let name = "etcd_disk_wal_fsync_duration_seconds";
            let metrics = format!("# HELP {name}\n{name}_sum {sum}\n{name}_count {count}\n");
            Counters { at, processors: processors(stat), syncs: syncs(&metrics) }
        };
        let began = Instant::now();
        let ended = began + Duration::from_secs(2);
        let before = counters(began, "cpu  10 0 10 70 10 0 0 0 5 0\n", "10", "1e-01");
        let after = counters(ended, "cpu  110 0 210 130 50 0 0 0 9 0\n", "1010", "0.6");
        assert_eq!(
            after.since(&before, 4000),
            "machine  processors idle 25 % of the time\n\
             log      4.0 operations per sync, 0.50 ms per sync, in a sync 25 % of the time\n"
        );
        assert_eq!(counters(ended, "", "10", "1e-01").since(&before, 4000), "");
    }
}
