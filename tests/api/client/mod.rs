//! What `Client::connect` promises when single calls break, are late, or get no answer.
//!
//! A [`proxy`] between the client and a real server hands chosen calls to the test, which decides what happens to each
//! message. No test depends on how long anything takes. The client's timeout is an hour, and a test stops the client's
//! clock while a timer could change the order of its calls.
//!
//! The tests in `tests/cluster/library` have the faults of whole members.

mod locks;
mod logins;
mod proxy;
mod reads;
mod renewals;
mod rig;
mod sessions;
mod views;
mod watches;
mod writes;
