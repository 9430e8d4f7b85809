use super::*;
use crate::plan::swarm::Classes;

const REGIONS: &str = "set members=5\nset round-trip=2ms\nlink from=m4,m5 round-trip=80ms\n2s add-member member=m6\n\
                       3s partition member=leader span=4s\n5s remove-member member=follower\nexpect write-pause<2s";

fn read(seed: u64, text: &str) -> Result<Setup, String> {
    Setup::from_text(None, seed, Choices::default(), text).map(|(setup, _)| setup)
}

#[test]
fn a_printed_schedule_restores_its_setup_without_any_flags() {
    let all = [
        Choices::default(),
        Choices::migration(),
        Choices::new(None, Some(7), Some("kill,clock".parse().unwrap())),
        Choices::new(Some(20 * SECOND), None, Some(Classes::all())),
        Choices { skips_fsync: true, ..Choices::default() },
    ];
    for (seed, choices) in (0..300).zip(all.into_iter().cycle()) {
        let setup = Setup { future: (seed % 2 == 0).then_some((seed, 7)), ..Setup::generate(seed, choices) };
        assert_eq!(
            Setup::from_text(None, seed, Choices::default(), &setup.to_text(None)),
            Ok((setup, Scheduler::Queue))
        );
    }
}

#[test]
fn a_printed_scenario_restores_its_setup() {
    let texts = [
        "set admins=1\nset auth=on\nset contenders=2\n2s kill member=learner,leader\n3s pause member=same",
        "set admins=0\nset quota-bytes=5000\nset election=100ms\nset v2-clients=on\n1s bucket\n2s wipe member=m3",
        REGIONS,
        "set defaults=random\nset admins=0\n1s remove-member member=leader\nexpect lost-leases=0",
        "set round-trip=30ms\nset clients-near=m2\nset lease-ttl=5s\nset auth=on\nset contenders=2",
    ];
    for (seed, text) in (0..200).zip(texts.into_iter().cycle()) {
        let setup = read(seed, text).unwrap();
        assert_eq!(read(seed, &setup.to_text(None)), Ok(setup));
    }
}

/// Each file has the name of its seed. Its comments show the parts that 0.4.0 has drawn for it.
#[test]
fn the_schedules_of_release_0_4_0_keep_their_meaning() {
    let directory = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released");
    for path in std::fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path()) {
        let (text, seed) = (std::fs::read_to_string(&path).unwrap(), path.file_stem().unwrap().to_str().unwrap());
        let setup = read(seed.parse().unwrap(), &text).unwrap();
        let (description, printed) = (setup.describe(), setup.to_text(None));
        let labels = [
            "membership",
            "lock",
            "Kubernetes",
            "late start",
            "memory budget",
            "small disks",
            "gRPC",
            "archive",
            "v2",
            "failover",
        ];
        for label in labels.map(|label| format!("# {label}")) {
            let line = |text: &str| text.lines().find(|line| line.starts_with(&label)).map(String::from);
            assert_eq!(line(&description), line(&text), "seed {seed}");
        }
        let [old, new] = [&text, &printed].map(|text| text.parse::<ScheduleFile>().unwrap());
        let faults = |file: &ScheduleFile| Vec::from_iter(file.faults.iter().map(|(_, line)| line.fixed()));
        assert_eq!(faults(&old), faults(&new), "seed {seed}");
        assert_eq!(setup.script.map_or(0, |script| script.len()), old.client_actions.len());
        for (_, name, value) in
            old.settings.iter().filter(|(_, name, _)| !name.ends_with("duration") && name != "scheduler")
        {
            let is_same =
                |other: &str| other == value || parse_span(other).is_some_and(|span| parse_span(value) == Some(span));
            let kept = new.settings.iter().find(|(_, other, _)| other == name);
            assert!(kept.map_or(value == "0", |(_, _, other)| is_same(other)), "seed {seed}: {name}={value}");
        }
    }
}

#[test]
fn every_setting_takes_effect_with_every_seed() {
    for setting in SETTINGS {
        let values = match &setting.kind {
            // The highest values of these need a longer run, or a longer election timeout.
            Kind::Value { range, .. } if matches!(setting.name, "clients-from" | "round-trip") => {
                vec![setting.format(*range.start())]
            }
            Kind::Value { range, .. } => vec![setting.format(*range.start()), setting.format(*range.end())],
            Kind::Switch => vec!["on".into()],
            Kind::Special(_) => continue,
        };
        for value in values.iter().map(String::as_str).chain(setting.off) {
            let line = format!("set {}={value}", setting.name);
            for seed in 0..12 {
                let setup = read(seed, &line).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
                let is_off = Some(value) == setting.off && setting.part.is_some_and(|part| !setup.has(part));
                assert!(is_off || setup.setting_lines().contains(&line), "seed {seed}: {line}");
            }
        }
    }
}

#[test]
fn the_seed_draws_the_rest_of_a_scenario_but_adds_no_faults() {
    let text = "set members=5\nset contenders=2\n2s partition member=leader span=4s\n3s power member=follower,follower";
    let setups = Vec::from_iter((0..100).map(|seed| read(seed, text).unwrap()));
    for setup in &setups {
        assert_eq!((setup.members, setup.contenders(), setup.policies.quota_bytes), (5, 2, None));
        assert_eq!((setup.schedule.len(), setup.aimed_faults.len(), setup.duration), (0, 2, 9 * SECOND));
    }
    for part in [Part::Auth, Part::Proxy, Part::Archive, Part::Admins] {
        assert!((5..60).contains(&setups.iter().filter(|setup| setup.has(part)).count()), "{part:?}");
    }
    assert!(setups.iter().any(|setup| setup.mix != setups[0].mix && !setup.thresholds.is_empty()));
}

#[test]
fn the_seed_chooses_no_setting_of_a_what_if_scenario() {
    let first = read(0, REGIONS).unwrap();
    assert_eq!((first.knobs.heartbeat, first.knobs.election), (100 * MILLI, SECOND));
    assert_eq!((first.members, first.machines(), first.admins()), (5, 6, 0));
    let lines = first.setting_lines();
    // A server checks changes of the membership strictly by default.
    assert_eq!(Vec::from_iter(lines.iter().filter(|line| line.ends_with("=on"))), ["set strict-changes=on"]);
    assert!(lines.iter().all(|line| !line.contains(THRESHOLD)), "{lines:?}");
    for setup in (1..200).map(|seed| read(seed, REGIONS).unwrap()) {
        assert_eq!(setup.setting_lines(), lines, "seed {}", setup.seed);
        assert_eq!((setup.churn, setup.network, setup.classes), (first.churn, first.network, Classes::default()));
        assert!(setup.degraded_links.is_empty() && setup.clocks.iter().all(|(_, drift)| *drift == 0));
    }
}

#[test]
fn a_what_if_scenario_has_an_administrator_only_if_a_fault_needs_one() {
    let admins = |lines: &str| read(0, &format!("expect lost-leases=0\n{lines}")).unwrap().admins();
    let needed = ["1s keep-learner\n3s kill member=learner", "1s lag-members", "1s force"];
    assert_eq!(needed.map(admins), [1; 3]);
    assert_eq!(["1s lag-members\n2s add-member member=m4", "1s force\n2s add-member member=m2"].map(admins), [0; 2]);
}

#[test]
fn a_link_applies_in_both_directions_and_a_later_line_overrides_it() {
    let text = "set round-trip=2ms\nlink from=m4,m5 round-trip=80ms\nlink from=m5 to=m1,m2 round-trip=140ms";
    let setup = read(0, text).unwrap();
    let what_if = setup.what_if.as_ref().unwrap();
    let from = |one| [0, 1, 2, 3, 4].map(|other| what_if.round_trip_between(one, other) / MILLI);
    assert_eq!([from(0), from(2), from(4)], [[0, 2, 2, 80, 140], [2, 2, 0, 80, 80], [140, 140, 80, 2, 0]]);
    assert_eq!((setup.members, setup.network.delay_min, setup.distant_links().len()), (5, MILLI, 12));
}

#[test]
fn a_file_may_have_a_byte_order_mark_and_any_line_ending() {
    let setup =
        read(1, "\u{feff}set members=7\r\nset\telection = 1.5s\rset fate=9\n1.5s kill member=6 down=20ms").unwrap();
    assert_eq!((setup.members, setup.knobs.election, setup.variation), (7, 1_500 * MILLI, 9));
    assert_eq!(setup.schedule[0].to_string(), "1.5s kill member=m7 down=20ms");
}

#[test]
fn a_chosen_duration_overrides_only_that_of_the_seed() {
    let (text, chosen) =
        (Setup::generate(1, Choices::default()).to_text(None), Choices::new(Some(70 * SECOND), None, None));
    assert_eq!(Setup::from_text(None, 1, chosen, &text).unwrap().0.duration, 70 * SECOND);
    assert_eq!(Setup::from_text(None, 1, chosen, &(text + "set duration=80s")).unwrap().0.duration, 80 * SECOND);
}

#[test]
fn an_invalid_line_is_refused_with_its_number_and_the_valid_words_by_every_seed() {
    let cases = [
        ("\nset election=5", "line 2: set election=5: expected 100ms to 5s"),
        ("set members=9", "line 1: set members=9: expected 1 to 7"),
        ("set auth=yes", "line 1: set auth=yes: expected on or off"),
        ("set quota-bytes=0", "line 1: set quota-bytes=0: expected 1000 to 67108864, or off"),
        ("set scheduler=tokio", "line 1: set scheduler=tokio: expected madsim or queue"),
        ("set clients-follow=dice", "line 1: set clients-follow=dice: expected script"),
        ("set threshold.TreeLeafKeys=0", "line 1: set threshold.TreeLeafKeys=0: expected 4 to 6"),
        ("set keys=5\nset keys=6", "line 2: set keys=6: it is set twice"),
        ("set luck=6", "line 1: unknown setting \"luck\": expected one of members, duration, "),
        ("set election-timeout=1s", "line 1: unknown setting \"election-timeout\": did you mean election?"),
        ("1s remove member=m1", "line 1: unknown fault \"remove\": did you mean remove-member?"),
        ("expect pause<2s", "line 1: unknown figure \"pause\": did you mean write-pause?"),
        (
            "expect write-pause<2",
            "line 1: expect write-pause<2: the bound must be a duration in whole milliseconds, as in",
        ),
        ("expect lost-leases>0", "line 1: expect lost-leases>0: give an upper bound with < or <=, as in `expect lost-"),
        ("expect lost-leases<0", "line 1: expect lost-leases<0: no run can stay below 0"),
        ("expect leader-changes=1", "line 1: expect leader-changes=1: only 0 can follow ="),
        ("expect failed-calls=0\nexpect failed-calls<9", "line 2: line 1 bounds failed-calls too"),
        ("2s link from=m1 round-trip=9ms", "line 1: a `link` line applies to the whole run; remove `2s`"),
        ("link from=leader round-trip=9ms", "line 1: from=leader: list the members by name"),
        ("link from=m1 delay=9ms", "line 1: delay=9ms: a link has only from=, to= and round-trip=, as in `link "),
        ("link from=m1", "line 1: a link needs from= and round-trip="),
        ("link from=m1 round-trip=80", "line 1: round-trip=80: expected 100us to 1s"),
        ("link from=m1 round-trip=600ms", "line 1: link from=m1 round-trip=600ms: the election timeout of 1s is less"),
        ("set members=3\nlink from=m4 round-trip=9ms", "line 2: link from=m4 round-trip=9ms: there is no m4"),
        ("set members=2\nlink from=m1,m2 round-trip=9ms", "line 2: link from=m1,m2 round-trip=9ms: no other member"),
        ("set members=3\nset clients-near=m4", "line 2: set clients-near=m4: there is no m4"),
        ("set lease-ttl=2.5s", "line 1: set lease-ttl=2.5s: expected whole seconds"),
        ("set fsync=off\nexpect lost-leases=0", "a migration or a run without syncs cannot be a what-if scenario"),
        ("1s add-member member=m3", "line 1: 1s add-member member=m3: m3 is a member already; write member=m4"),
        ("1s add-member member=any", "line 1: 1s add-member member=any: a new member has no role yet; write member=m4"),
        ("1s add-member member=m9", "line 1: 1s add-member member=m9: there is no m9: a run has no machine beyond m8"),
        ("1s promote-member member=m2", "line 1: 1s promote-member member=m2: m2 is not a learner; write `add-member"),
        ("1s promote-member member=learner", "line 1: 1s promote-member member=learner: the cluster has no learner"),
        ("set members=3\n1s remove-member member=m4", "line 2: 1s remove-member member=m4: m4 is not a member"),
        ("set members 5", "line 1: expected `set name=value`"),
        ("set election=1s\nset heartbeat=300ms", "line 1: set election=1s: expected at least 1.5s, 5 times heartbeat"),
        ("set members=1\nset late-start=1s", "line 2: set late-start=1s: it cannot be combined with admins, fewer"),
        (
            "set contenders=2\nset quota-bytes=9000",
            "line 2: set quota-bytes=9000: it cannot be combined with contenders",
        ),
        (
            "set disks=small\nset contenders=2",
            "line 2: set contenders=2: it cannot be combined with quota-bytes, disks",
        ),
        ("set duration=9s\nset clients-from=70s", "line 2: set clients-from=70s: the time is after the end"),
        ("set mode=migration\nset scheduler=madsim", "a migration runs only on"),
        ("set mode=migration\n1s kill member=leader", "line 2: 1s kill member=leader: a migration has no roles"),
        ("kill member=m1", "line 1: kill is not a duration such as 1.5s"),
        ("1s fry member=1", "line 1: unknown fault \"fry\": expected one of kill, power, "),
        ("1s kill", "line 1: missing member=: expected one of leader, follower, learner, any, same, or m1 to m7"),
        ("1s kill leader", "line 1: leader is not name=value: kill has member=, down="),
        ("1s kill member=m0", "line 1: member=m0: expected one of leader, follower, "),
        ("1s kill member=m1 span=2s", "line 1: kill has no span=, only member=, down="),
        ("1s kill member=m1 down=1s down=2s", "line 1: down= is given twice"),
        ("1s kill member=leader,leader", "line 1: member=leader,leader: the line names this member twice"),
        ("1s kill member=same", "line 1: 1s kill member=same: `same` needs an earlier fault that names a role"),
        ("1s cut from=m1,m2 to=m3", "line 1: from=m1,m2: expected one member"),
        ("1s throttle from=1 to=m2", "line 1: to=m2: the line names this member twice"),
        ("1s bucket condition=wet", "line 1: condition=wet: expected one of down, hung, "),
        ("1s slow-disk member=0 factor=0", "line 1: factor=0: expected 1 to 10000"),
        ("1s lossy-links loss=1000001", "line 1: loss=1000001: expected 0 to 1000000"),
        (
            "1s clock-rate member=0 ppm=-9223372036854775808",
            "line 1: ppm=-9223372036854775808: expected a whole number",
        ),
        ("1s clock-rate member=0 ppm=900000", "line 1: 1s clock-rate member=0 ppm=900000: the maximum clock drift"),
        ("1s pause member=0 span=25h", "line 1: span=25h is longer than a day"),
        ("1s partition side=0", "line 1: side=0: expected a bit mask of members"),
        ("set members=3\n1s kill member=m4", "line 2: 1s kill member=m4: there is no m4: the last member is m3"),
        ("set members=2\n1s kill member=any,any,any", "line 2: 1s kill member=any,any,any: the line names 3 members"),
        ("set members=2\n1s partition side=3", "line 2: 1s partition side=3: the other side has no members"),
        (
            "set members=1\n1s isolate-leaders",
            "line 2: 1s isolate-leaders: a cluster of one member has no leader changes",
        ),
        ("set members=3\n1s straggler member=any,any", "line 2: 1s straggler member=any,any: the other members would"),
        ("1s straggler member=0\n2s straggler member=0", "line 1: 1s straggler member=0: it is a straggler already"),
        ("set proxy=off\n1s restart-proxy", "line 2: 1s restart-proxy: the run has no proxy"),
        ("set duration=9s\n10s blackout", "line 2: 10s blackout: the time is after the end of the run, at 9s"),
        ("1s progress client=0", "line 1: client actions require the line `set clients-follow=script`"),
        ("1s ask client=0 member=0 patience=1us Put=ff", "line 1: ff is not a valid Put request"),
        ("1s ask client=0 member=0 patience=25h Put=0a016b", "line 1: the timeout (patience=) must be less than a day"),
        ("set clients-follow=script\nset watchers=3\n1s progress client=7", "line 3: there are 3 such clients"),
    ];
    for ((text, expected), seed) in cases.into_iter().flat_map(|case| (0..12).map(move |seed| (case, seed))) {
        let error = read(seed, text).map(|_| "no error".to_owned()).unwrap_or_else(|error| error);
        assert!(error.starts_with(expected), "seed {seed}, {text:?}: {error}");
    }
}
