use super::random::FAULTS;
use super::*;

/// The events as text: `10s kill leader`.
fn events(text: &str) -> Vec<String> {
    let schedule: Schedule = text.parse().unwrap();
    let events = schedule.events(3).unwrap();
    events.iter().map(|event| format!("{:?} {}", event.at, event.action)).collect()
}

fn error(text: &str) -> String {
    let schedule = text.parse::<Schedule>();
    schedule.and_then(|schedule| schedule.events(3)).unwrap_err().to_string()
}

#[test]
fn steps_give_actions_in_the_order_of_time() {
    let text = "every 10s for 30s: kill leader, after 2s restart all\n\
                at 15s: partition m1,m2 m3\nat 16s: heal";
    let expected = [
        "10s kill leader",
        "12s restart all",
        "15s partition m1,m2 m3",
        "16s heal",
        "20s kill leader",
        "22s restart all",
        "30s kill leader",
        "32s restart all",
    ];
    assert_eq!(events(text), expected);
    assert_eq!(text.parse::<Schedule>().unwrap().end(), Duration::from_secs(32));
}

#[test]
fn a_step_can_follow_the_end_of_the_one_before() {
    let text = "every 1s for 2s: kill m1, after 500ms restart m1; then: isolate m2; \
                after 1s every 1s for 1s: heal; end at 1m";
    let expected = [
        "1s kill m1",
        "1.5s restart m1",
        "2s kill m1",
        "2.5s restart m1",
        "2.5s isolate m2",
        "4.5s heal",
    ];
    assert_eq!(events(text), expected);
    assert_eq!(text.parse::<Schedule>().unwrap().end(), Duration::from_secs(60));
}

#[test]
fn a_step_can_wait_for_a_request() {
    let text = "AT the 2nd Write below /A/: kill leader, after 1s restart all; after 2s: compact; at 1s: heal";
    let schedule: Schedule = text.parse().unwrap();
    let [step] = &schedule.awaiting[..] else { panic!("{schedule:?}") };
    assert_eq!(step.point.to_string(), "the 2nd write below /A/");
    assert_eq!(step.actions.last(), Some(&(Duration::from_secs(3), Action::Compact)));
    assert_eq!(events(text), ["1s heal"]);
    assert!(schedule.has_faults() && !"at 1s: heal".parse::<Schedule>().unwrap().has_faults());
    let aimed: Schedule = "at get 1: lose-response".parse().unwrap();
    assert_eq!(aimed.awaiting[0].actions[0].1.to_string(), "lose-response method=range");
    assert!(error("at put 1: fail-request leader-changed").contains("only to reads"));
    assert!(error("at the write soon: heal").contains("`soon` is no number"));
    assert!(
        error("at read 1: heal; then every 1s for 1s: heal").contains("cannot follow a request")
    );
}

#[test]
fn input_is_accepted_as_people_type_and_save_it() {
    let text = "\u{feff}# a comment\r\n\r\n  SEED: 7\r\n'Every 10 s for 1M : Kill Leader'  # why\r\n\
                \"at 70s: partition M1, 2  m3, then after 2 s heal\"\r\n";
    let schedule: Schedule = text.parse().unwrap();
    assert_eq!(schedule.seed(), 7);
    let events = events(text);
    assert_eq!(events.len(), 8);
    assert_eq!(events[5..], ["60s kill leader", "70s partition m1,m2 m3", "72s heal"]);
    assert!("".parse::<Schedule>().unwrap().events(3).unwrap().is_empty());
}

#[test]
fn the_seed_decides_the_random_faults() {
    let names: Vec<&str> = FAULTS.iter().map(|(name, _)| *name).collect();
    let text = format!("random every 5s for 5m: {}", names.join(", "));
    let schedule: Schedule = text.parse().unwrap();
    let of_seed = |seed| schedule.clone().with_seed(seed).events(5).unwrap();
    assert_eq!(of_seed(3), of_seed(3));
    assert_ne!(of_seed(3), of_seed(4));
    // All kinds of faults occur, and each one ends before the next begins.
    let events = of_seed(3);
    for (name, _) in FAULTS {
        assert!(events.iter().any(|event| event.action.to_string().starts_with(name)), "{name}");
    }
    let mut broken = 0;
    for event in &events {
        broken = if event.action.repair().is_some() { broken + 1 } else { 0 };
        assert!(broken <= 1, "{events:?}");
    }
    // The text of each event is an action, and works for clusters of any size.
    for members in 1..6 {
        for event in schedule.events(members).unwrap() {
            assert_eq!(event.action.to_string().parse(), Ok(event.action));
        }
    }
}

#[test]
fn a_random_partition_leaves_a_majority() {
    for members in 3..8 {
        let mut random = Random { numbers: Rng::new(1), members };
        for _ in 0..50 {
            let Action::Partition(groups) = random.partition() else { panic!() };
            assert_eq!(groups.concat().len(), members);
            assert!(groups[0].len() * 2 > members && !groups[1].is_empty(), "{groups:?}");
        }
    }
}

#[test]
fn an_error_names_the_line_and_what_is_possible() {
    for (text, parts) in [
        ("at 1s: heal\nevry 10s for 1m: heal", vec!["line 2", "`evry", "did you mean `every`?"]),
        ("at 1s heal", vec!["line 1", "colon", "at 70s: heal"]),
        ("heal", vec!["colon"]),
        (": heal", vec!["the time is missing", "at 70s"]),
        ("at 1s:", vec!["an action must follow"]),
        ("at 1s: kil leader", vec!["did you mean kill?"]),
        ("at soon: heal", vec!["`soon` is not a duration", "10s"]),
        ("at 70: heal", vec!["`70` is not a duration", "10s"]),
        ("at: heal", vec!["a duration must follow `at`"]),
        ("every 10s: heal", vec!["add `for 1m`"]),
        ("every 0s for 1m: heal", vec!["longer than 0"]),
        ("every 10s for 5s: heal", vec!["nothing would happen"]),
        ("every 1ms for 1h: heal", vec!["more than 10000 actions"]),
        ("for 5s: isolate m1", vec!["every 10s for 1m", "after 5s heal"]),
        ("random: kill", vec!["random every 5s for 1m"]),
        ("random every 5s for 1m: explode", vec!["no action \"explode\"", "one of: kill, stop"]),
        ("random every 5s for 1m: kill, after 1s heal", vec!["ends by itself"]),
        ("seed x", vec!["seed 7"]),
        ("end soon", vec!["not a duration"]),
        ("at 1s: kill m4", vec!["there is no m4", "m1 to m3"]),
        ("at 1s: partition m1,m2 m9", vec!["there is no m9"]),
    ] {
        let error = error(text);
        for part in parts {
            assert!(error.contains(part), "{text}: {error}");
        }
    }
    assert_eq!(events("at 1s: add-member, after 1s kill m4").len(), 2);
}
