use std::sync::mpsc;

use super::*;

/// Hashes made by Go's bcrypt, which etcd uses.
const OF_GO: [(&str, &str); 3] = [
    ("pass", "$2a$04$i1CCu0hIucEv9uVN0iF2neOeDatriv6bPEwkjtRpTY/PzYGa6sr92"),
    ("", "$2a$04$.wDYle5mVQ7ItTVT3FXYNeWLjro.oUN.Z10TfYgIabARIPqoNYZvq"),
    ("päss wörd", "$2a$04$uNHW0QMDWTvWJ.zz8HZyROCEhnZJuNnx.P7GrLcqXBBc/vh7twlIC"),
];

fn stored(hash: &str) -> Bytes {
    Bytes::copy_from_slice(hash.as_bytes())
}

/// Occupies the only thread of a pool until the returned value is dropped.
async fn occupied(pool: &Pool) -> mpsc::Sender<()> {
    let (sender, receiver) = mpsc::channel::<()>();
    let (began, begun) = tokio::sync::oneshot::channel();
    let job = pool.run("user", move || {
        began.send(()).unwrap();
        let _ = receiver.recv();
    });
    tokio::select! {
        biased;
        _ = job => panic!("the job cannot end yet"),
        begun = begun => begun.unwrap(),
    }
    sender
}

#[tokio::test]
async fn hashes_of_go_are_verified() {
    let passwords = Passwords::new(4);
    for (password, hash) in OF_GO {
        for _ in 0..2 {
            assert_eq!(passwords.verify("user", password.to_owned(), stored(hash)).await, Ok(true));
            assert_eq!(
                passwords.verify("user", format!("{password}x"), stored(hash)).await,
                Ok(false)
            );
        }
    }
}

#[tokio::test]
async fn a_hash_has_the_format_and_the_limit_of_go() {
    let passwords = Passwords::new(5);
    let longest = "x".repeat(72);
    let hash = passwords.hash(longest.clone()).await.unwrap();
    assert!(hash.starts_with("$2a$05$") && hash.len() == 60, "{hash}");
    assert_eq!(passwords.verify("user", longest.clone(), stored(&hash)).await, Ok(true));
    assert_eq!(passwords.verify("user", "x".repeat(71), stored(&hash)).await, Ok(false));
    assert_eq!(passwords.hash(longest + "x").await, Err(Error::PasswordTooLong));
}

#[tokio::test]
async fn no_password_matches_a_malformed_hash() {
    let passwords = Passwords::new(4);
    let malformed =
        ["", "pass", "$2a$04$", "$2a$99$i1CCu0hIucEv9uVN0iF2neOeDatriv6bPEwkjtRpTY/PzYGa6sr92"];
    for hash in malformed {
        for password in ["", "pass"] {
            assert_eq!(
                passwords.verify("user", password.to_owned(), stored(hash)).await,
                Ok(false)
            );
        }
    }
    assert_eq!(
        passwords.verify("user", "pass".to_owned(), Bytes::from(vec![0xff; 60])).await,
        Ok(false)
    );
}

#[test]
fn an_invalid_cost_is_replaced() {
    for (given, used) in [(0, 10), (3, 10), (4, 4), (31, 31), (32, 10), (u64::MAX, 10)] {
        assert_eq!(Passwords::new(given).cost, used);
    }
}

#[tokio::test]
async fn equal_checks_that_wait_cost_one_computation() {
    let mut passwords = Passwords::new(4);
    passwords.pool = Pool::new(1, WAITING_MAX);
    let thread = occupied(&passwords.pool).await;
    // A wrong password: only a computation would find that out.
    let hash = stored(OF_GO[0].1);
    let digest = passwords.remembered.digest(b"wrong", &hash);
    let mut check = Box::pin(passwords.verify("user", "wrong".to_owned(), hash));
    tokio::select! {
        biased;
        _ = &mut check => panic!("the check must wait"),
        () = std::future::ready(()) => {}
    }
    passwords.remembered.insert(digest);
    drop(thread);
    assert_eq!(check.await, Ok(true));
}

#[test]
fn the_oldest_password_is_forgotten_first() {
    let remembered = Remembered::new(2);
    let digests = [1, 2, 3].map(|number| [number; 32]);
    for digest in digests {
        remembered.insert(digest);
        remembered.insert(digest);
    }
    assert_eq!(digests.map(|digest| remembered.contains(&digest)), [false, true, true]);
}

#[tokio::test]
async fn a_full_queue_refuses_and_a_dropped_future_is_skipped() {
    let pool = Pool::new(1, 1);
    let thread = occupied(&pool).await;
    let (ran, runs) = mpsc::channel();
    let mut waits = Box::pin(pool.run("user", move || ran.send(())));
    tokio::select! {
        biased;
        _ = &mut waits => panic!("the job must wait"),
        () = std::future::ready(()) => {}
    }
    assert_eq!(pool.run("user", || ()).await, Err(Error::TooManyRequests));
    drop(waits);
    drop(thread);
    assert_eq!(runs.recv(), Err(mpsc::RecvError), "the job was dropped without a run");
    assert_eq!(pool.run("user", || 7).await, Ok(7));
}

#[tokio::test]
async fn wrong_passwords_for_one_user_do_not_delay_another() {
    let pool = Pool::new(1, 10);
    let thread = occupied(&pool).await;
    let (ran, runs) = mpsc::channel();
    let job = |user: &'static str| {
        let ran = ran.clone();
        pool.run(user, move || ran.send(user).unwrap())
    };
    let attack = futures_util::future::join_all((0..10).map(|_| job("attacked")));
    let mut all = Box::pin(futures_util::future::join(attack, job("other")));
    tokio::select! {
        biased;
        _ = &mut all => panic!("the jobs must wait"),
        () = std::future::ready(()) => {}
    }
    drop(thread);
    let (attack, other) = all.await;
    assert_eq!(other, Ok(()));
    assert_eq!(attack.iter().filter(|result| result.is_ok()).count(), 9);
    assert_eq!(attack.last(), Some(&Err(Error::TooManyRequests)));
    assert_eq!(runs.try_iter().position(|user| user == "other"), Some(1));
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_threads_have_a_low_priority_and_end_with_the_pool() {
    use std::time::Duration;

    let priority = || rustix::process::getpriority_process(None).unwrap();
    let own = priority();
    let pool = Pool::new(2, 1);
    let thread = || std::fs::read_link("/proc/thread-self").unwrap();
    let (path, lowered) = pool.run("user", move || (thread(), priority())).await.unwrap();
    assert_eq!(lowered, (own + 5).min(19));
    let path = std::path::Path::new("/proc").join(path);
    assert!(path.exists());
    drop(pool);
    let ended = async {
        while path.exists() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), ended).await.expect("the thread ends");
}
