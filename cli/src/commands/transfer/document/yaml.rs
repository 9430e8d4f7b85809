//! Builds a document from the events of the YAML parser.

use std::collections::BTreeMap;
use std::rc::Rc;

use saphyr_parser::{Event, Parser, ScalarStyle, StrInput, Tag};

use super::{Budget, Fields, NODES_MAX, Node, OUTPUT_BYTES_MAX, Result, Value, at_line, check_new};

/// The tags that need no conversion. Any other one, such as `!!binary` or `!include`, changes the meaning of its text.
const PLAIN_TAGS: [&str; 8] = ["bool", "float", "int", "map", "null", "seq", "str", "timestamp"];

pub(super) fn parse(text: &str) -> Result<Rc<Node>> {
    // The parser buffers a whole `[...]` before it reports the first item, so the budget would apply too late.
    if text.matches(',').count() > NODES_MAX {
        return Err(format!("a YAML document can have at most {NODES_MAX} commas"));
    }
    let parser = Parser::new_from_str(text);
    let mut builder = Builder { parser, anchors: BTreeMap::new(), budget: Budget::default(), merged_bytes: 0 };
    let mut root = None;
    loop {
        match builder.next()? {
            (Event::StreamEnd, _) => return root.ok_or_else(|| "it is empty".to_owned()),
            (Event::Nothing | Event::StreamStart | Event::DocumentStart(_) | Event::DocumentEnd, _) => {}
            (event, line) => {
                let node = builder.node(event, line, 0)?;
                let is_empty = matches!(&node.value, Value::Scalar(text) if text.is_empty());
                if !is_empty && root.replace(node).is_some() {
                    return Err(at_line(line, "a second document starts. Check the indentation, or split the file"));
                }
            }
        }
    }
}

struct Builder<'a> {
    parser: Parser<'a, StrInput<'a>>,
    anchors: BTreeMap<usize, Rc<Node>>,
    budget: Budget,
    /// The total size of the names that merges have copied.
    merged_bytes: usize,
}

impl<'a> Builder<'a> {
    /// Returns the next event, and its line.
    fn next(&mut self) -> Result<(Event<'a>, usize)> {
        match self.parser.next() {
            Some(Ok((event, span))) => Ok((event, span.start.line())),
            Some(Err(error)) => Err(at_line(error.marker().line(), error.info())),
            None => Err("the document ends too early".to_owned()),
        }
    }

    /// Reads the node that starts with `event`, inside `depth` lists and maps.
    fn node(&mut self, event: Event<'a>, line: usize, depth: usize) -> Result<Rc<Node>> {
        self.budget.spend(depth).map_err(|problem| at_line(line, problem))?;
        let (anchor, value) = match event {
            Event::Alias(anchor) => {
                let node = self.anchors.get(&anchor).cloned();
                let node = node.ok_or_else(|| at_line(line, "an alias cannot refer to a value that contains it"))?;
                self.budget.spend(depth + node.depth).map_err(|problem| at_line(line, problem))?;
                return Ok(node);
            }
            Event::Scalar(text, style, anchor, tag) => {
                check_tag(tag.as_deref(), line)?;
                let is_null = style == ScalarStyle::Plain
                    && tag.is_none_or(|tag| tag.suffix == "null")
                    && matches!(&*text, "~" | "null" | "Null" | "NULL");
                (anchor, Value::Scalar(if is_null { String::new() } else { text.into_owned() }))
            }
            Event::SequenceStart(anchor, tag) => {
                check_tag(tag.as_deref(), line)?;
                (anchor, Value::List(self.items(depth + 1)?))
            }
            Event::MappingStart(anchor, tag) => {
                check_tag(tag.as_deref(), line)?;
                (anchor, Value::Map(self.fields(depth + 1)?))
            }
            _ => return Err(at_line(line, "expected a value")),
        };
        let node = Node::new(value, line);
        if anchor > 0 {
            self.anchors.insert(anchor, Rc::clone(&node));
        }
        Ok(node)
    }

    fn items(&mut self, depth: usize) -> Result<Vec<Rc<Node>>> {
        let mut items = Vec::new();
        loop {
            match self.next()? {
                (Event::SequenceEnd, _) => return Ok(items),
                (event, line) => items.push(self.node(event, line, depth)?),
            }
        }
    }

    fn fields(&mut self, depth: usize) -> Result<Fields> {
        let mut fields = Fields::new();
        let mut merged = None;
        loop {
            let (name, is_plain, line) = match self.next()? {
                (Event::MappingEnd, _) => break,
                (Event::Scalar(name, style, _, tag), line) => {
                    check_tag(tag.as_deref(), line)?;
                    (name.into_owned(), style == ScalarStyle::Plain, line)
                }
                (_, line) => return Err(at_line(line, "a name must be text. Put quotes around a value with braces")),
            };
            // Text from a web page may have them. YAML would silently make them a part of the name.
            if is_plain && name.starts_with('\u{a0}') {
                return Err(at_line(line, "the indentation has a non-breaking space. Replace it with a space"));
            }
            let (event, value_line) = self.next()?;
            let value = self.node(event, value_line, depth)?;
            if is_plain && name == "<<" {
                if merged.replace((value, line)).is_some() {
                    return Err(at_line(line, "<< appears for the second time. Write <<: [*first, *second]"));
                }
            } else {
                check_new(&fields, &name).map_err(|problem| at_line(line, problem))?;
                fields.insert(name, value);
            }
        }
        if let Some((value, line)) = merged {
            self.merge(&mut fields, &value).map_err(|problem| at_line(line, problem))?;
        }
        Ok(fields)
    }

    /// Adds the fields of `<<: *defaults`, or of a list of such aliases. The map's own fields take precedence.
    fn merge(&mut self, fields: &mut Fields, value: &Rc<Node>) -> Result<()> {
        let maps = if let Value::List(items) = &value.value { &items[..] } else { std::slice::from_ref(value) };
        for map in maps {
            self.budget.spend(0)?;
            let Value::Map(defaults) = &map.value else { return Err("<< needs a map, or a list of maps".to_owned()) };
            for (name, node) in defaults {
                self.budget.spend(0)?;
                self.merged_bytes += name.len();
                if self.merged_bytes > OUTPUT_BYTES_MAX {
                    return Err(format!("the merged names have more than {} MiB", OUTPUT_BYTES_MAX >> 20));
                }
                fields.entry(name.clone()).or_insert_with(|| Rc::clone(node));
            }
        }
        Ok(())
    }
}

fn check_tag(tag: Option<&Tag>, line: usize) -> Result<()> {
    match tag {
        // The message omits the tag, because it may be a password that starts with an exclamation mark.
        Some(tag) if !tag.is_yaml_core_schema() || !PLAIN_TAGS.contains(&&*tag.suffix) => {
            Err(at_line(line, "the tag is not supported. If the value starts with !, put quotes around it"))
        }
        _ => Ok(()),
    }
}
