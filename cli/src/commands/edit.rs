//! `edit`, which changes a value in the user's editor, unless somebody else changes the key meanwhile.

mod draft;

use bytes::Bytes;
use quorate_api::etcdserverpb::PutRequest;
use quorate_api::mvccpb::KeyValue;
use quorate_values::{is_binary_object, is_control};

use self::draft::{Draft, Editor, Ended};
use crate::failure::{Failure, Result};
use crate::line::Context;
use crate::options::condition::{Condition, Unwritten};
use crate::script::INPUT_MAX;
use crate::{session, shell};

pub(super) const NOTES: &str = "\
The editor is $VISUAL, $EDITOR or vi. Saving an empty text cancels the edit. The key keeps its lease
and its line endings. If the value has bytes that an editor could damage, they appear as \\xNN, and a
backslash as \\\\. If somebody else changes the key meanwhile, the command exits with 10, and names a
file with your version.
";

const MAKE_IT_WAIT: &str = "Name an editor that waits, such as VISUAL=\"code --wait\".";

/// `edit`.
pub(super) async fn edit(context: &Context) -> Result<()> {
    let [key] = context.args.words() else { return Err(Failure::bad_args("edit needs one argument, the key")) };
    context.check_format()?;
    let (key, editor) = (Bytes::from(key.clone()), Editor::choose()?);
    let client = context.client()?;
    let old = client.range(session::read(&key)).await?.kvs.pop().unwrap_or_default();
    if is_binary_object(&old.value) {
        return Err(Failure::error(
            "the value is a binary object of Kubernetes, which an edit would damage. Use \"kubectl edit\"",
        ));
    }
    // The connection may break while it is idle, which would leave the write with an unknown outcome.
    client.disconnect();

    let draft = Draft::create(&key, &old.value)?;
    let limit = INPUT_MAX.max(client.config().max_request_bytes.saturating_mul(4));
    let edited = editor.run(&draft).await;
    let is_cancelled = |value: &[u8]| value == old.value || value.trim_ascii().is_empty();
    let value = match (edited, draft.value(limit)) {
        (Ok(Ended::Interrupted), _) => {
            let path = draft.keep();
            return Err(Failure::interrupted(format!(
                "nothing was written, because a signal has ended the edit. Your text is in {}.",
                path.display()
            )));
        }
        (Ok(Ended::Forked), Ok(value)) if is_cancelled(&value) => {
            let path = draft.keep();
            return Err(Failure::error(format!(
                "nothing was written, because the editor has gone into the background. {MAKE_IT_WAIT} Your text is in {}.",
                path.display()
            )));
        }
        (Ok(ended), Ok(value)) if value == old.value => {
            eprintln!("The value is unchanged, so nothing was written.");
            if ended == Ended::AtOnce {
                eprintln!("The editor may have returned before you could save. {MAKE_IT_WAIT}");
            }
            return Ok(());
        }
        (Ok(_), Ok(value)) if is_cancelled(&value) => {
            eprintln!("The text is empty, so the edit is cancelled. To store an empty value, use put KEY \"\".");
            return Ok(());
        }
        (Ok(_), Ok(value)) => Bytes::from(value),
        (Err(failure), Ok(value)) if is_cancelled(&value) => return Err(failure),
        (Err(failure), _) | (_, Err(failure)) => {
            return Err(failure.and(&format!("Your text is in {}.", draft.keep().display())));
        }
    };

    let put = PutRequest { key: key.clone(), value: value.clone(), ignore_lease: old.lease != 0, ..Default::default() };
    let unwritten = match Condition(old.mod_revision).put(&client, put).await {
        Ok(response) => return context.printer.show(&response),
        Err(unwritten) => unwritten,
    };
    let current = match &unwritten {
        Unwritten::Conflict { found, .. } => found.kvs.first().cloned().unwrap_or_default(),
        Unwritten::Failed(_) => old,
    };
    let is_exact = draft.replace_with(&value).is_ok();
    let path = draft.keep().display().to_string();
    Err(unwritten.report(context).and(&match is_exact {
        true => format!("Your version is in {path}. To write it, run:\n  {}", repeat(context, &key, &current, &path)),
        false => format!("Your text is in {path}."),
    }))
}

/// Returns the command that replaces `current` with the file at `path`.
fn repeat(context: &Context, key: &[u8], current: &KeyValue, path: &str) -> String {
    let lease = if current.lease == 0 { "" } else { " --ignore-lease" };
    let key = match str::from_utf8(key) {
        Ok(key) if !key.contains(is_control) => shell::word(key),
        _ => format!("$'{}'", key.escape_ascii()),
    };
    let (start, revision) = (context.invocation(), current.mod_revision);
    format!("{start} put --if-revision {revision}{lease} -- {key} <{}", shell::word(path))
}
