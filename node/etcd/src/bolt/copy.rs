//! Copies a bbolt file in key order, without its free space.

use std::io::Write;

use super::{BoltError, Plan, Reader, Source, Writer};

/// A change to one key in the copy.
#[derive(Clone, Copy, Debug)]
pub struct Edit<'a> {
    /// The key's bucket, which must exist.
    pub bucket: &'a [u8],
    /// The key.
    pub key: &'a [u8],
    /// The new value, or `None` to omit the key.
    pub value: Option<&'a [u8]>,
}

/// Copies `from` to `out` and applies `edit`. It reads the source twice, as [`Writer`] requires.
///
/// # Errors
/// The file is damaged, or `out` cannot be written.
pub fn copy<S: Source>(from: &Reader<S>, edit: Option<Edit<'_>>, out: &mut impl Write) -> Result<(), BoltError> {
    let mut writer = Writer::planning();
    each(from, edit, &mut writer, |writer, key, value| {
        writer.plan(key, value.len());
        Ok(())
    })?;
    let plan: Plan = writer.finish();
    let mut writer = Writer::new(plan);
    each(from, edit, &mut writer, |writer, key, value| {
        writer.put(key, value);
        Ok(out.write_all(&writer.take())?)
    })?;
    writer.finish();
    Ok(out.write_all(&writer.take())?)
}

/// Gives `put` every key of the copy, in its bucket.
fn each<S: Source>(
    from: &Reader<S>,
    edit: Option<Edit<'_>>,
    writer: &mut Writer,
    mut put: impl FnMut(&mut Writer, &[u8], &[u8]) -> Result<(), BoltError>,
) -> Result<(), BoltError> {
    for (name, bucket) in from.buckets()? {
        writer.bucket(&name);
        let mut edit = edit.filter(|edit| *edit.bucket == *name);
        let mut cursor = from.walk(&bucket);
        while let Some((key, value)) = cursor.next()? {
            if let Some(Edit { key: edited, value: Some(value), .. }) = edit.take_if(|edit| *edit.key < *key) {
                put(writer, edited, value)?;
            }
            match edit.take_if(|edit| *edit.key == *key) {
                Some(Edit { value: Some(value), .. }) => put(writer, &key, value)?,
                Some(_) => {}
                None => put(writer, &key, &value)?,
            }
        }
        if let Some(Edit { key, value: Some(value), .. }) = edit {
            put(writer, key, value)?;
        }
    }
    Ok(())
}
