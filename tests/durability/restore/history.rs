//! A restored member does not continue the history that its snapshot lacks.

use super::*;
use crate::common::wait::WAIT_TIMEOUT;

/// Servers of kvorum in a directory of their own.
struct Site(tempfile::TempDir);

impl Site {
    fn start(&self, data: &str, more: &[&str]) -> Node {
        Node::start(&server::kvorum(), self.0.path(), data, more)
    }

    /// Runs `kvorum snapshot`.
    fn snapshot(&self, line: &str) {
        let mut command = Command::new(server::kvorum());
        command.arg("snapshot").args(line.split(' ')).current_dir(self.0.path());
        let output = command.output().unwrap();
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn save(&self, node: &Node, file: &str) {
        self.snapshot(&format!("save {file} --endpoints=127.0.0.1:{}", node.port));
    }
}

async fn connect(node: &Node) -> kvorum::Client {
    let endpoint = format!("127.0.0.1:{}", node.port);
    kvorum::Client::connect(endpoint.as_str()).timeout(WAIT_TIMEOUT).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_log_from_before_the_restore_is_refused() {
    let site = Site(tempfile::tempdir().unwrap());
    let mut node = site.start("data", &["--wal-dir=wal-0"]);
    connect(&node).await.put("k", "saved").await.unwrap();
    site.save(&node, "backup");
    // In the second round, the old log is that of a restored member too.
    for round in 0..2 {
        connect(&node).await.put("k", "lost").await.unwrap();
        node.started.kill();
        let (old, new) = (format!("--wal-dir=wal-{round}"), format!("--wal-dir=wal-{}", round + 1));
        let (data, plain) = (format!("data-{round}"), format!("plain-{round}"));
        site.snapshot(&format!("restore backup --data-dir={data} {new}"));
        site.snapshot(&format!("restore backup --data-dir={plain}"));
        for data in [&plain, &data, &data] {
            let mut refused = Node::spawn(&server::kvorum(), site.0.path(), data, &[&old]);
            assert!(!refused.started.ended().success());
            assert!(refused.started.log().contains("is from before the restore"), "{data}");
        }
        site.start(&data, &[&new]).started.kill();
        node = site.start(&data, &[&new]);
        assert_eq!(connect(&node).await.get("k").await.unwrap().unwrap().value, "saved");
    }
}
