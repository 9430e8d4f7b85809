//! Linearizable histories in Jepsen's format, for the rows of the checker.

use std::collections::VecDeque;
use std::fmt::Write as _;

use quorate_core::rng::Rng;

const CLIENTS: usize = 5;

/// Returns a history of `count` calls for each kind of object that has overlapping writes, with the object's name.
pub(super) fn all(count: u32) -> [(&'static str, String); 4] {
    let (mut register, mut queue, mut set, mut string) =
        ("nil".to_owned(), VecDeque::new(), String::new(), String::new());
    let on_register = |number: u32| {
        if number % 2 == 1 {
            register = (number % 5).to_string();
        }
        (if number % 2 == 1 { "write" } else { "read" }, register.clone())
    };
    // The queue keeps growing.
    let on_queue = |number: u32| match number % 3 {
        2 => ("dequeue", queue.pop_front().unwrap_or_default()),
        _ => {
            queue.push_back(number.to_string());
            ("enqueue", number.to_string())
        }
    };
    let on_set = |number: u32| {
        if number + 1 == count {
            return ("read", format!("#{{{set}}}"));
        }
        set += &format!("{number} ");
        ("add", number.to_string())
    };
    let on_string = |number: u32| {
        if number + 1 == count {
            return ("get", format!("\"{string}\""));
        }
        string += &format!("{number} ");
        ("append", format!("\"{number} \""))
    };
    [
        ("a register", history(count, on_register)),
        ("a queue", history(count, on_queue)),
        ("a set", history(count, on_set)),
        ("a string", history(count, on_string)),
    ]
}

/// `execute` performs the call with the given number, and returns its function and value. Each group of five calls is
/// invoked in a random order, and returns in another.
fn history(count: u32, execute: impl FnMut(u32) -> (&'static str, String)) -> String {
    let (calls, mut rng, mut text) = (Vec::from_iter((0..count).map(execute)), Rng::new(1), String::new());
    for group in calls.chunks(CLIENTS) {
        for kind in ["invoke", "ok"] {
            let mut events = Vec::from_iter(group.iter().enumerate());
            events.sort_by_cached_key(|_| rng.next_u64());
            for (process, (function, value)) in events {
                let _ = writeln!(text, "{{:process {process}, :type :{kind}, :f :{function}, :key 0, :value {value}}}");
            }
        }
    }
    text
}
