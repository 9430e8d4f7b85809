//! Chooses the source of the credentials for S3, and reads a credentials file. No error quotes a value.

use std::collections::BTreeMap;
use std::path::PathBuf;

use object_store::aws::AwsCredential;
use quorate_system::secrets::shown_path;

use crate::encryption::Recipients;

/// The names of the environment variables. A credentials file uses them in lower case.
const KEY_ID: &str = "AWS_ACCESS_KEY_ID";
const SECRET_KEY: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";
const PROFILE_DEFAULT: &str = "default";

/// The settings for encryption, and for connections to S3.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Access {
    /// A file in the format of `~/.aws/credentials`, which replaces the keys in the environment. It is read again for each
    /// request, so its keys can be rotated.
    pub credentials_file: Option<PathBuf>,
    /// Whether to request temporary keys for the role of this machine, task or pod.
    pub uses_instance_role: bool,
    /// A PEM file with the certificate authorities to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// The public keys for which new objects are encrypted.
    pub recipients: Recipients,
    /// A file with the private keys that decrypt objects.
    pub identity_file: Option<PathBuf>,
}

/// Where the keys come from.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CredentialSource {
    File(CredentialsFile),
    Keys(AwsCredential),
    InstanceRole,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CredentialsFile {
    pub(crate) path: PathBuf,
    /// The value of `AWS_PROFILE`.
    profile: Option<String>,
}

impl Access {
    /// Chooses the source without any I/O. `environment` returns the value of a variable. Missing keys are an error,
    /// because the S3 client would otherwise contact the cloud's metadata service.
    pub(crate) fn choose(&self, environment: &dyn Fn(&str) -> Option<String>) -> Result<CredentialSource, String> {
        let variable = |name: &str| environment(name).and_then(tidy);
        match (self.credentials_file.clone(), self.uses_instance_role) {
            (Some(_), true) => Err("--archive-credentials-file cannot be combined with --archive-instance-role".into()),
            (Some(path), false) => {
                Ok(CredentialSource::File(CredentialsFile { path, profile: variable("AWS_PROFILE") }))
            }
            (None, true) => Ok(CredentialSource::InstanceRole),
            (None, false) if variable(KEY_ID).or(variable(SECRET_KEY)).is_none() => Err(format!(
                "no credentials for S3: pass --archive-credentials-file, set {KEY_ID} and {SECRET_KEY}, or pass \
                 --archive-instance-role"
            )),
            (None, false) => {
                keys([KEY_ID, SECRET_KEY, TOKEN].map(str::to_owned), &variable).map(CredentialSource::Keys)
            }
        }
    }
}

impl CredentialsFile {
    pub(crate) fn read(&self) -> Result<AwsCredential, String> {
        let bytes = quorate_system::bounded::read(&self.path, 1).map_err(|error| error.to_string());
        let keys = bytes.and_then(|bytes| parse(&bytes, self.profile.as_deref()));
        keys.map_err(|error| format!("--archive-credentials-file {}: {error}", shown_path(&self.path)))
    }
}

/// Returns the keys of the `chosen` profile, or else of the only profile, or else of `[default]`.
fn parse(bytes: &[u8], chosen: Option<&str>) -> Result<AwsCredential, String> {
    if bytes.contains(&0) {
        return Err("it is not plain text; if it is encoded as UTF-16, save it as UTF-8".into());
    }
    let text = String::from_utf8_lossy(bytes).replace("\r\n", "\n");
    let (mut profiles, mut profile) = (BTreeMap::<&str, BTreeMap<String, &str>>::new(), PROFILE_DEFAULT);
    for (number, line) in (1..).zip(text.split(['\n', '\r'])) {
        let line = without_comment(line.trim_start_matches('\u{feff}')).trim();
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
            profile = name.trim().trim_start_matches("profile ");
            profiles.entry(profile).or_default();
        } else if let Some((name, value)) = line.trim_start_matches("export ").split_once(['=', ':']) {
            let earlier = profiles.entry(profile).or_default().insert(name.trim().to_lowercase(), unquoted(value));
            if earlier.is_some_and(|earlier| earlier != unquoted(value)) {
                return Err(format!("line {number} repeats a setting with a different value"));
            }
        } else if !line.is_empty() {
            return Err(format!(
                "line {number} is neither a [profile] nor a setting such as aws_access_key_id = VALUE"
            ));
        }
    }
    let settings = match chosen {
        Some(name) => {
            profiles.get(name).ok_or_else(|| format!("it has no profile [{name}], which AWS_PROFILE names"))?
        }
        None if profiles.len() <= 1 => profiles.values().next().ok_or("it is empty")?,
        None => profiles.get(PROFILE_DEFAULT).ok_or("it has several profiles but no [default]: set AWS_PROFILE")?,
    };
    keys([KEY_ID, SECRET_KEY, TOKEN].map(str::to_lowercase), &|name| settings.get(name).map(ToString::to_string))
}

/// Looks up the key ID, the secret key and the token under `names`.
fn keys(names: [String; 3], lookup: &dyn Fn(&str) -> Option<String>) -> Result<AwsCredential, String> {
    // The S3 client panics if a value is not valid in an HTTP header.
    let optional = |name: &str| match lookup(name).filter(|value| !value.is_empty()) {
        Some(value) if !value.bytes().all(|byte| byte.is_ascii_graphic()) => {
            Err(format!("{name} contains a space, or a character that is not printable ASCII"))
        }
        value => Ok(value),
    };
    let required = |name: &str| optional(name)?.ok_or_else(|| format!("{name} is not set"));
    let [key_id, secret_key, token] = &names;
    Ok(AwsCredential { key_id: required(key_id)?, secret_key: required(secret_key)?, token: optional(token)? })
}

/// Removes a comment, which starts with `#` or `;` at the start of the line or after a space.
fn without_comment(line: &str) -> &str {
    let mut starts = line.match_indices(['#', ';']).map(|(position, _)| &line[..position]);
    starts.find(|start| start.is_empty() || start.ends_with(char::is_whitespace)).unwrap_or(line)
}

/// Returns the value of a variable without spaces and quotation marks around it, unless it is empty.
pub(crate) fn tidy(value: String) -> Option<String> {
    Some(unquoted(&value).to_owned()).filter(|value| !value.is_empty())
}

fn unquoted(value: &str) -> &str {
    let value = value.trim();
    ['"', '\''].into_iter().find_map(|mark| value.strip_prefix(mark)?.strip_suffix(mark)).unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expected() -> AwsCredential {
        AwsCredential { key_id: "id".into(), secret_key: "hid/de#n=".into(), token: None }
    }

    #[test]
    fn the_instance_role_is_chosen_only_by_its_flag() {
        let choose = |file: Option<&str>, uses_instance_role, variables: &[(&str, &str)]| {
            let access = Access { credentials_file: file.map(PathBuf::from), uses_instance_role, ..Access::default() };
            access.choose(&|name| variables.iter().find(|it| it.0 == name).map(|it| it.1.to_owned()))
        };
        let both = [(KEY_ID, "id\n"), (SECRET_KEY, "hid/de#n="), (TOKEN, "")];
        assert_eq!(choose(None, false, &both), Ok(CredentialSource::Keys(expected())));
        assert_eq!(choose(None, true, &both), Ok(CredentialSource::InstanceRole));
        assert!(matches!(choose(Some("keys"), false, &both), Ok(CredentialSource::File(_))));
        assert!(choose(Some("keys"), true, &[]).unwrap_err().contains("cannot be combined"));
        assert!(choose(None, false, &[(KEY_ID, ""), ("AWS_ROLE_ARN", "a")]).unwrap_err().contains("no credentials"));
        assert_eq!(choose(None, false, &both[..1]).unwrap_err(), "AWS_SECRET_ACCESS_KEY is not set");
    }

    #[test]
    fn a_file_is_read_as_people_write_it() {
        for (text, profile) in [
            ("\u{feff}[default]\r\naws_access_key_id = id\r\n\r\n\taws_secret_access_key=hid/de#n= \r\n", None),
            ("; keys\r[ backup ] # ours\raws_access_key_id: id ; new\raws_secret_access_key = 'hid/de#n='", None),
            ("export AWS_ACCESS_KEY_ID=\"id\"\nAWS_SECRET_ACCESS_KEY=hid/de#n=\n[a]\naws_session_token=t", None),
            ("[default]\naws_access_key_id=x\n[a]\naws_access_key_id=id\naws_secret_access_key=hid/de#n=", Some("a")),
        ] {
            assert_eq!(parse(text.as_bytes(), profile), Ok(expected()), "{text}");
        }
    }

    #[test]
    fn a_bad_file_is_refused_without_quoting_it() {
        for (text, reason) in [
            ("", "empty"),
            ("[\0d\0", "UTF-16"),
            ("[a]\n[b]", "several profiles"),
            ("[default]\r\nhidden", "line 2 is neither"),
            ("aws_access_key_id=hidden", "aws_secret_access_key is not set"),
            ("aws_access_key_id=hidden\naws_access_key_id=other", "line 2 repeats"),
            ("aws_access_key_id=“hidden”", "not printable ASCII"),
        ] {
            let error = parse(text.as_bytes(), None).unwrap_err();
            assert!(error.contains(reason) && !error.contains("hidden"), "{error}");
        }
    }
}
