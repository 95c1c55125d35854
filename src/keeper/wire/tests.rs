use super::*;

#[test]
fn requests_survive_encoding_and_decoding() {
    let mut messages = Vec::new();
    let patch =
        lease::Patch { offset: 2, form: lease::Form::Big64, unit: lease::Unit::Milliseconds };
    lease::write(&mut messages, lease::When::Arm, 12, b"0123456789", &[patch]);
    lease::write(&mut messages, lease::When::End, 0, b"gone", &[]);

    let orders = [
        Order::Begin { term: 5, hold: 2500 },
        Order::Bind { group: b"db", term: 5, cgroup: true, messages: &messages },
        Order::Bind { group: b"web", term: 5, cgroup: false, messages: b"" },
        Order::Arm { term: 5, number: 1, deadline: 1 << 40 },
        Order::Unbind { group: b"db" },
        Order::EndTerm { term: 5 },
        Order::Watchdog { timeout: 10 },
        Order::Define { slot: 7, name: b"acs/naming", image: 4711, output: true },
        Order::DefineOnce { slot: 7, name: b"acs/naming", image: b"an image\0", output: true },
        Order::Spawn {
            slot: 7,
            generation: 1 << 40,
            cgroup: true,
            targets: Targets::new(&[3, 9]).unwrap(),
            additions: b"A=1\0B=\0",
        },
        Order::Signal { slot: 7, generation: 3, signal: 15, group: true },
        Order::Follow { slot: 7, generation: 3, pid: 4711 },
        Order::Undefine { slot: 7 },
        Order::Ack { slot: 7, generation: 3 },
        Order::Forget { slot: 7 },
        Order::Cgroup,
        Order::Log { slot: 1 },
        Order::DropLog { slot: 1 },
        Order::Logs,
        Order::Pong,
        Order::Notify { text: b"READY=1" },
        Order::Put { name: b"stream 127.0.0.1:80" },
        Order::Drop { name: b"stream 127.0.0.1:80" },
        Order::Replace,
        Order::Deadline { milliseconds: 1500 },
        Order::SpareLeftovers,
        Order::TakenOver,
        Order::Finishing,
        Order::Exit { code: 75 },
    ];

    let mut message = Message::default();
    for o in orders.iter() {
        message.order(o);
    }

    let mut records = Records::of(message.bytes()).unwrap();
    for order in &orders {
        assert_eq!(&records.order().unwrap().unwrap().0, order);
    }
    assert_eq!(records.order(), Ok(None));
}

#[test]
fn reports_survive_encoding_and_decoding() {
    let entry = |state, name| Report::Entry { slot: 5, generation: 6, state, pid: 77, name };
    let standing = lease::Standing {
        term: 5,
        fired: 6,
        deadline: 7,
        armed: 8,
        refused: 1,
        errno: libc::EPERM,
        late: 70,
        means: lease::MEMORY,
        ahead: 5000,
    };
    let reports = [
        Report::Lease(standing),
        Report::Bound { group: b"db", term: 5 },
        Report::Hello { pid: 1 },
        entry(State::Idle, b"a/b".as_slice()),
        entry(State::Starting, b""),
        entry(State::Running, b""),
        entry(State::Ended(Status::Code(3)), b""),
        entry(State::Ended(Status::Signal(9)), b""),
        entry(State::Ended(Status::Unknown), b""),
        entry(State::Failed { step: 4, errno: 2 }, b""),
        Report::HeldDescriptors { name: b"unix /run/x" },
        Report::End,
        Report::Refused { slot: 5, generation: 6 },
        Report::Orphans { count: 12 },
        Report::Signalled { signal: 15 },
        Report::Ping,
        Report::Logs,
    ];

    let mut message = Message::default();
    for r in reports.iter() {
        message.report(r);
    }

    let mut records = Records::of(message.bytes()).unwrap();
    for report in &reports {
        assert_eq!(&records.report().unwrap().unwrap(), report);
    }
    assert_eq!(records.report(), Ok(None));
}

#[test]
fn corrupt_messages_are_rejected_without_a_panic() {
    let mut message = Message::default();
    message.order(&Order::Define { slot: 7, name: b"acs/naming", image: 4711, output: true });
    let targets = Targets::new(&[3, 9]).unwrap();
    message.order(&Order::Spawn {
        slot: 7,
        generation: 1,
        cgroup: true,
        targets,
        additions: b"A=1\0",
    });

    let mut messages = Vec::new();
    let patch =
        lease::Patch { offset: 2, form: lease::Form::Big64, unit: lease::Unit::Milliseconds };
    lease::write(&mut messages, lease::When::Arm, 12, b"0123456789", &[patch]);
    message.order(&Order::Bind { group: b"db", term: 5, cgroup: true, messages: &messages });
    message.order(&Order::Arm { term: 5, number: 1, deadline: 2 });
    let good = message.bytes().to_vec();

    let read = |bytes: &[u8]| {
        let mut records = Records::of(bytes)?;
        while records.order()?.is_some() {}
        Ok::<(), Malformed>(())
    };
    assert_eq!(read(&good), Ok(()));

    for cut in 0..good.len() {
        let _ = read(&good[..cut]);
        for value in [0, 1, 0x7f, 0xff] {
            let mut bad = good.clone();
            bad[cut] = value;
            let _ = read(&bad);
        }
    }

    assert_eq!(read(&[]), Err(Malformed));
    assert_eq!(read(&good[..good.len() - 1]), Err(Malformed));
    assert_eq!(Targets::new(&[2]), None);
}

#[test]
fn a_patch_outside_its_netlink_message_is_malformed() {
    let read = |list: &[u8]| lease::read(list).collect::<Result<Vec<_>, _>>().map(|all| all.len());
    let patch = |offset, form| lease::Patch { offset, form, unit: lease::Unit::Seconds };
    let message = |when, bytes: &[u8], patches: &[lease::Patch]| {
        let mut list = Vec::new();
        lease::write(&mut list, when, 0, bytes, patches);
        list
    };
    let cases = [
        (message(lease::When::Arm, b"01234567", &[patch(4, lease::Form::Native32)]), Ok(1)),
        (message(lease::When::Arm, b"01234567", &[patch(5, lease::Form::Big32)]), Err(Malformed)),
        (
            message(lease::When::Arm, b"01234567", &[patch(1, lease::Form::Native64)]),
            Err(Malformed),
        ),
        (message(lease::When::End, b"01234567", &[patch(0, lease::Form::Big64)]), Err(Malformed)),
        (message(lease::When::End, b"", &[]), Err(Malformed)),
        (Vec::new(), Ok(0)),
    ];
    for (list, expected) in cases {
        assert_eq!(read(&list), expected, "{list:?}");
    }
}
