//! Users, roles and permissions: etcdctl's commands for them, and what each kind of user may do.

use crate::etcdctl::{Step, fields, new, run, talk};

/// Before authentication is enabled.
const SETUP: &[Step] = &[
    new("auth status"),
    run("auth disable"),
    run("role list"),
    run("user list"),
    run("auth enable"),
    run("--user=root:secret get k"),
    // Users.
    run("user add root:secret"),
    run("user add root:other"),
    run("user add alice:secret"),
    run("user add bob --new-user-password=b:o:b"),
    run("user add carol --no-password"),
    talk("user add dave --interactive=false", &[("from standard input\n", 0)]),
    run("user add gone:x -w json"),
    run("user add :x"),
    run("user add"),
    run("user get alice"),
    run("user get alice -w json"),
    run("user get alice -w fields"),
    run("user get nobody"),
    run("user list"),
    run("user list -w json"),
    run("user delete gone"),
    run("user delete gone"),
    talk("user passwd dave --interactive=false", &[("changed\n", 0)]),
    talk("user passwd nobody --interactive=false", &[("changed\n", 0)]),
    talk("user passwd carol --interactive=false", &[("changed\n", 0)]),
    // Roles.
    run("role add app"),
    run("role add app"),
    run("role add gone -w json"),
    run("role add"),
    run("role grant-permission app readwrite own"),
    run("role grant-permission app read dir/ --prefix"),
    run("role grant-permission app write c d"),
    run("role grant-permission app read c d"),
    run("role grant-permission app write d c"),
    run("role grant-permission app read z --from-key"),
    run("role grant-permission app nonsense k"),
    run("role grant-permission missing read k"),
    run("role grant-permission gone read k -w json"),
    run("role get app"),
    run("role get app -w json"),
    run("role get app -w fields"),
    run("role get missing"),
    run("role revoke-permission app c d"),
    run("role revoke-permission app c d"),
    run("role revoke-permission app z --from-key"),
    run("role revoke-permission missing k"),
    run("role list"),
    run("role list -w json"),
    run("user grant-role alice app"),
    run("user grant-role alice app"),
    run("user grant-role alice gone"),
    run("user grant-role alice missing"),
    run("user grant-role nobody app"),
    run("user get alice --detail"),
    run("user revoke-role alice missing"),
    run("user revoke-role nobody app"),
    run("role delete gone"),
    run("role delete gone"),
    run("user get alice"),
    // What users may see or not.
    run("put own 1"),
    run("put other 1"),
    run("put dir/1 1"),
    run("lease grant 1000"),
    run("put other/leased 1 --lease={lease}"),
    run("auth enable"),
    new("auth status"),
    new("auth status -w json"),
];

/// Run by each of [`CALLERS`].
const COMMANDS: &[Step] = &[
    run("get own"),
    run("get own -w json"),
    run("get own --consistency=s"),
    run("get other"),
    run("get other --consistency=s"),
    run("get dir/ --prefix"),
    run("get d --prefix"),
    run("get  --prefix --keys-only"),
    run("get own --from-key"),
    new("get dir/ --prefix --stream"),
    new("get other --stream"),
    run("put own 2"),
    run("put own 3 --prev-kv"),
    run("put dir/1 x"),
    run("put other 2"),
    run("put own 1 --lease={lease}"),
    run("del own --prev-kv"),
    run("del dir/ --prefix"),
    run("del other"),
    talk("txn", &[("value(\"own\") = \"x\"\n\nput own 1\n\nput own 2\n\n", 0)]),
    talk("txn", &[("value(\"other\") = \"x\"\n\nput own 1\n\nput own 2\n\n", 0)]),
    talk("txn", &[("\nput own 1\n\nput other 2\n\n", 0)]),
    talk("txn", &[("\n\nget other\n\n", 0)]),
    talk("watch own --rev=2", &[("", 3)]),
    talk("watch other --rev=2", &[("", 3)]),
    talk("watch dir/ --prefix --rev=2", &[("", 3)]),
    talk("watch own other --rev=2", &[("", 3)]),
    run("lease list"),
    run("lease timetolive {lease}"),
    run("lease timetolive {lease} --keys"),
    run("lease keep-alive {lease} --once"),
    run("lease revoke 4d2"),
    // These two leave a lease. It must not expire between the `lease list` of one side and the other.
    run("lease grant 999"),
    run("lock other/mutex --ttl=999 -- echo inside"),
    run("compaction 2"),
    run("member list"),
    run("member remove 4d2"),
    run("member promote 4d2"),
    run("member update 4d2 --peer-urls=http://127.0.0.1:1"),
    run("move-leader 4d2"),
    run("endpoint health"),
    run("endpoint status -w json"),
    // The hash depends on the id of the lease.
    fields("endpoint hashkv"),
    run("alarm list"),
    run("alarm disarm"),
    run("defrag"),
    new("auth status"),
    run("auth enable"),
    run("user list"),
    run("user get alice"),
    run("user get root"),
    run("user add x:y"),
    run("user delete x"),
    run("user grant-role bob app"),
    run("user revoke-role bob app"),
    run("role list"),
    run("role get app"),
    run("role get root"),
    run("role add x"),
    run("role grant-permission x read own"),
    run("role revoke-permission x own"),
    run("role delete x"),
];

/// Nobody, those who cannot log in, one without roles, one with some permissions, and root.
const CALLERS: [&str; 7] = [
    "",
    "--user=alice:wrong ",
    "--user=nobody:secret ",
    "--user=carol:secret ",
    "--user=bob:b:o:b ",
    "--user=alice --password=secret ",
    "--user=root:secret ",
];

/// While authentication is enabled, and after it.
const END: &[Step] = &[
    run("--user=root:secret user delete root"),
    run("--user=root:secret user revoke-role root root"),
    run("--user=root:secret role delete root"),
    run("--user=root:secret role delete app"),
    run("--user=alice:secret get own"),
    talk("--user=root:secret user passwd alice --interactive=false", &[("new\n", 0)]),
    run("--user=alice:secret get own"),
    run("--user=alice:new get own"),
    run("--user=alice:new auth disable"),
    run("--user=root:secret auth disable"),
    new("auth status -w json"),
    run("--user=alice:wrong get own"),
    run("get own"),
    run("user delete root"),
    run("user list"),
    run("role list"),
];

/// All steps, in order.
pub(crate) fn steps() -> Vec<Step> {
    let called = CALLERS.iter().flat_map(|caller| {
        // They fail alike in everything.
        let is_refused = caller.contains("wrong") || caller.contains("nobody");
        let count = if is_refused { 3 } else { COMMANDS.len() };
        COMMANDS[..count].iter().map(move |step| {
            let line = format!("{caller}{}", step.line).leak();
            Step { line, ..*step }
        })
    });
    SETUP.iter().copied().chain(called).chain(END.iter().copied()).collect()
}
