use std::fs::OpenOptions;

use tempfile::TempDir;

use super::*;

/// A member directory with files that only look like a checkpoint's.
struct Rig {
    dir: TempDir,
    files: Files,
    revision: i64,
    is_full: bool,
}

impl Rig {
    fn new() -> Rig {
        let dir = tempfile::tempdir().unwrap();
        let files = Files::new(dir.path(), OpenSegments::default());
        let mut rig = Rig { dir, files, revision: 1, is_full: false };
        rig.switch_to(1);
        assert_eq!(rig.check(), []);
        rig
    }

    fn switch_to(&self, number: u64) {
        let dir = self.dir.path().join(format!("ckpt-{number}"));
        fs::create_dir(&dir).unwrap();
        for name in ["db", "conf", "synced", "frozen", "index"] {
            fs::write(dir.join(name), [1; 1000]).unwrap();
        }
        fs::write(self.dir.path().join("CURRENT"), format!("ckpt-{number}\n")).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join("ckpt-1").join(name)
    }

    /// Cuts the file to `bytes`, and then writes 100 bytes at `offset`.
    fn cut_and_write(&self, name: &str, bytes: u64, offset: u64) {
        let file = OpenOptions::new().write(true).open(self.path(name)).unwrap();
        file.set_len(bytes).unwrap();
        file.write_all_at(&[2; 100], offset).unwrap();
    }

    fn check(&mut self) -> Vec<Loss> {
        self.files.check(&|| self.revision, self.is_full)
    }
}

#[test]
fn the_version_file_may_lose_what_a_crash_or_a_full_disk_left() {
    let mut rig = Rig::new();
    rig.revision = 2;
    assert_eq!(rig.check(), []);
    rig.cut_and_write("frozen", 500, 500);
    assert_eq!([rig.check(), rig.check()], [[], []]);
    rig.is_full = true;
    rig.cut_and_write("frozen", 300, 300);
    assert_eq!(rig.check(), []);
    rig.is_full = false;
    assert_eq!(rig.check(), []);
    rig.cut_and_write("frozen", 200, 200);
    assert_eq!(rig.check(), [Loss::Truncated(rig.path("frozen"))]);
}

#[test]
fn a_truncation_is_found_after_a_write_has_restored_the_length() {
    for (name, bytes) in [("frozen", 500), ("db", 0)] {
        let mut rig = Rig::new();
        rig.cut_and_write(name, bytes, 1000);
        assert_eq!(rig.check(), [Loss::Truncated(rig.path(name))]);
    }
}

#[test]
fn sled_may_shorten_its_file_and_the_index_may_go() {
    let mut rig = Rig::new();
    rig.cut_and_write("db", 1000, 12 << 20);
    assert_eq!(rig.check(), []);
    rig.cut_and_write("db", 4 << 20, 1000);
    fs::remove_file(rig.path("index")).unwrap();
    assert_eq!(rig.check(), []);
}

#[test]
fn only_a_later_checkpoint_may_follow_and_it_must_be_complete() {
    let mut rig = Rig::new();
    rig.switch_to(3);
    fs::remove_dir_all(rig.path("")).unwrap();
    assert_eq!(rig.check(), []);
    rig.switch_to(2);
    assert_eq!(rig.check(), [Loss::Replaced(rig.dir.path().join("CURRENT"))]);
    rig.switch_to(4);
    let versions = rig.dir.path().join("ckpt-4/frozen");
    fs::remove_file(&versions).unwrap();
    assert_eq!(rig.check(), [Loss::Removed(versions)]);
}
