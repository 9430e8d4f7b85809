//! Output for `watch`.

use quorate_api::etcdserverpb::WatchResponse;
use quorate_api::mvccpb::Event;
use quorate_api::mvccpb::event::EventType;
use serde::Serialize;

use crate::json::{List, object};
use crate::print::kv::{kv_json, shown};
use crate::print::{Show, Style, Text, encode, header_json};

/// A watch response.
#[derive(Clone, Debug, PartialEq)]
pub struct WatchEvents(pub WatchResponse);

/// `PUT` or `DELETE`.
pub(crate) fn type_name(event: &Event) -> &'static str {
    match event.r#type() {
        EventType::Put => "PUT",
        EventType::Delete => "DELETE",
    }
}

impl Show for WatchEvents {
    fn simple(&self, style: Style, out: &mut Text) {
        for event in &self.0.events {
            out.line(type_name(event));
            if let Some(kv) = &event.prev_kv {
                out.pair(kv, style);
            }
            let kv = event.kv.clone().unwrap_or_default();
            out.line(shown(&kv.key, style));
            out.lines(shown(&kv.value, style));
        }
    }

    fn json(&self, _style: Style) -> Option<impl Serialize> {
        let WatchEvents(r) = self;
        Some(object! {
            Header: object! { #[serde(flatten)] header: header_json(&r.header) },
            Events: (!r.events.is_empty()).then(|| List(r.events.iter().map(event_json))),
            CompactRevision: r.compact_revision,
            Canceled: r.canceled,
            Created: r.created,
            CancelReason: &r.cancel_reason,
        })
    }

    fn fields(&self, style: Style, out: &mut Text) -> bool {
        out.header(self.0.header.as_ref(), style);
        for event in &self.0.events {
            out.field("Type", type_name(event));
            if let Some(kv) = &event.prev_kv {
                out.kv("Prev", kv, style);
            }
            out.kv("", &event.kv.clone().unwrap_or_default(), style);
        }
        true
    }

    fn protobuf(&self) -> Option<Vec<u8>> {
        encode(&self.0)
    }
}

fn event_json(event: &Event) -> impl Serialize {
    let [kv, previous] = [&event.kv, &event.prev_kv].map(|kv| kv.as_ref().map(kv_json));
    object! { r#type?: event.r#type, kv?, prev_kv?: previous }
}
