//! How actions are read and written.

use super::*;

fn written(text: &str) -> String {
    match text.parse::<Action>() {
        Ok(action) => action.to_string(),
        Err(error) => format!("error: {error}"),
    }
}

#[test]
fn each_action_is_read_as_it_is_written() {
    let texts = [
        "kill leader",
        "kill m2",
        "stop m1",
        "restart m1",
        "restart all",
        "pause follower",
        "resume all",
        "cut m1 m2",
        "isolate leader",
        "partition m1,m2 m3",
        "delay-network m1 50ms",
        "heal",
        "delay-disk m1 1500us",
        "fail-disk m1",
        "fill-disk m1",
        "free-disk m1",
        "move-leader m2",
        "add-member",
        "remove-member m3",
        "advance-clock 30s",
        "no-leader 3s",
        "add-client db-1",
        "isolate-client all",
        "delay-client db-1 200ms",
        "drop-connections db-1",
        "lose-response prefix=/Jobs/%20 client=a method=txn count=3 probability=0.25",
        "fail-request request-timed-out",
        "delay-request 3s method=read",
        "hold-watch prefix=a",
        "delay-watch 1s",
        "cancel-watch client=a",
        "compact",
        "expire-lease /Service/leader",
    ];
    for text in texts {
        assert_eq!(written(text), text);
    }
    // An example of each entry, so that a new one needs none here.
    for syntax in Action::syntax() {
        let examples = [
            ("MEMBER,MEMBER", "m2,m3"),
            ("MEMBER", "m1"),
            ("FROM TO", "m1 m2"),
            ("DURATION", "1s"),
            ("NAME|all", "all"),
            ("NAME", "db"),
            ("ERROR", "no-leader"),
            ("[OPTIONS]", "client=db"),
            ("ID|KEY|one|all", "all"),
        ];
        let text =
            examples.iter().fold(syntax.to_owned(), |text, (word, by)| text.replace(word, by));
        assert_eq!(written(&text), text);
    }
}

#[test]
fn spaces_case_dashes_and_quotes_do_not_matter() {
    for (text, meant) in [
        ("  Kill   LEADER\r\n", "kill leader"),
        ("kill-leader", "kill leader"),
        ("/kill-leader/", "kill leader"),
        ("delay-disk/m1/200ms", "delay-disk m1 200ms"),
        ("delay disk 1 0.2s", "delay-disk m1 200ms"),
        ("\u{feff}\"restart 2\"", "restart m2"),
        ("partition M1, 2  m3", "partition m1,m2 m3"),
        ("add member", "add-member"),
        ("resume--all", "resume all"),
        ("delay-disk-m1-200ms", "delay-disk m1 200ms"),
        ("partition-m1,m2-m3", "partition m1,m2 m3"),
        ("fail-request permission", "fail-request permission-denied"),
        ("fail-request timeout", "fail-request request-timed-out"),
        ("/Delay-Client/DB-1/200MS/", "delay-client db-1 200ms"),
        ("/expire-lease//a/B c", "expire-lease /a/B%20c"),
        (
            "lose response --prefix '/A/' --Probability=10%",
            "lose-response prefix=/A/ probability=0.1",
        ),
        (
            "fail-request \"etcdserver: no leader\" method=LeaseGrant",
            "fail-request no-leader method=lease-grant",
        ),
        (
            "hold-watch prefix=/a/,/b%2C --prefix c client=x,Y",
            "hold-watch prefix=/a/ prefix=/b%2C prefix=c client=x client=y",
        ),
        ("fail-request/space-exceeded", "fail-request database-space-exceeded"),
    ] {
        assert_eq!(written(text), meant, "{text}");
    }
}

#[test]
fn an_error_says_what_to_write() {
    for (text, part) in [
        ("", "the action is missing; use one of: kill"),
        ("kil leader", "did you mean kill?"),
        ("delay-dsk m1 5ms", "\"delay-dsk\"; did you mean delay-disk?"),
        ("kill", "use: kill MEMBER"),
        ("kill m1 m2", "use: kill MEMBER"),
        ("heal m1", "use: heal"),
        ("partition", "use: partition"),
        ("partition m1,m2 m2", "m2 is in two groups"),
        ("partition m1 m2 m3,1", "m1 is in two groups"),
        ("kill m0", "\"m0\" is not a member"),
        ("kill bob", "use m1, m2"),
        ("delay-disk m1 200", "write it like 200ms"),
        ("advance-clock -5s", "write it like 200ms"),
        ("add-client", "use: add-client NAME"),
        ("isolate-client a count=1", "use: isolate-client"),
        ("lose-response prefx=a", "did you mean prefix?"),
        ("lose-response method=watch", "use one of write, read"),
        ("lose-response count=0", "from 1"),
        ("lose-response count=1 count=2", "give it once"),
        ("lose-response method=put,watch", "no method \"watch\""),
        ("lose-response probability=2", "such as 0.1"),
        ("fail-request possibly", "previous-leader-failure"),
    ] {
        let error = written(text);
        assert!(error.starts_with("error: ") && error.contains(part), "{text}: {error}");
    }
}

#[test]
fn a_url_has_arguments_in_its_path_or_its_query() {
    for (path, query, meant) in [
        ("/kill-leader", "ignored=1", "kill leader"),
        ("/delay-disk%20m1/200ms", "", "delay-disk m1 200ms"),
        ("/advance-clock", "1s", "advance-clock 1s"),
        ("/delay-watch/1s", "prefix=/A+b&client=db", "delay-watch 1s prefix=/A%20b client=db"),
        ("/expire-lease", "key=%2FA%25", "expire-lease /A%25"),
        ("/expire-lease//A%2520/", "", "expire-lease /A%2520/"),
    ] {
        assert_eq!(Action::from_url(path, query).unwrap().to_string(), meant);
    }
}
