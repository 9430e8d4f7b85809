//! The commands for users, roles and certificates.

use std::future::ready;

use futures_util::FutureExt as _;

use super::OWN;
use crate::commands::{auth, cert, role, user};
use crate::line::definition::Argument::*;
use crate::line::definition::{Section, command};
use crate::print::Format::*;

pub(super) const ACCESS: Section = Section {
    task: "Control access",
    commands: &[
        command("auth disable", |c| auth::disable(c).boxed())
            .destructive()
            .about("Disables authentication")
            .example("--user root auth disable"),
        command("auth enable", |c| auth::enable(c).boxed()).destructive().about("Enables authentication"),
        command("auth status", |c| auth::status(c).boxed())
            .about("Shows whether authentication is enabled")
            .formats(&[Json, Protobuf, Simple]),
        command("user add", |c| user::add(c).boxed())
            .about("Adds a user")
            .usage("<user name or user:password> [options]")
            .example("user add ann")
            .flags(user::ADD_FLAGS),
        command("user delete", |c| user::delete(c).boxed())
            .destructive()
            .about("Deletes a user")
            .usage("<user name>")
            .example("user delete ann")
            .completes(&[User]),
        command("user get", |c| user::get(c).boxed())
            .about("Shows a user's roles")
            .usage("<user name> [options]")
            .example("user get ann --detail")
            .flags(user::GET_FLAGS)
            .completes(&[User])
            .formats(&[Json, Protobuf, Simple]),
        command("user grant-role", |c| user::grant_role(c).boxed())
            .about("Grants a role to a user")
            .usage("<user name> <role name>")
            .example("user grant-role ann reader")
            .completes(&[User, Role]),
        command("user list", |c| user::list(c).boxed()).about("Lists all users").formats(&[Json, Protobuf, Simple]),
        command("user passwd", |c| user::passwd(c).boxed())
            .destructive()
            .about("Changes a user's password")
            .usage("<user name> [options]")
            .example("user passwd ann")
            .flags(user::PASSWD_FLAGS)
            .completes(&[User]),
        command("user revoke-role", |c| user::revoke_role(c).boxed())
            .destructive()
            .about("Revokes a role from a user")
            .usage("<user name> <role name>")
            .example("user revoke-role ann reader")
            .completes(&[User, GrantedRole]),
        command("role add", |c| role::add(c).boxed())
            .about("Adds a role")
            .usage("<role name>")
            .example("role add reader"),
        command("role delete", |c| role::delete(c).boxed())
            .destructive()
            .about("Deletes a role")
            .usage("<role name>")
            .example("role delete reader")
            .completes(&[Role]),
        command("role get", |c| role::get(c).boxed())
            .about("Shows a role's permissions")
            .usage("<role name>")
            .example("role get reader")
            .completes(&[Role]),
        command("role grant-permission", |c| role::grant_permission(c).boxed())
            .at_most(4)
            .about("Grants a role access to a key or a range of keys")
            .usage("[options] <role name> <permission type> <key> [endkey]")
            .example("role grant-permission --prefix reader read app/")
            .flags(role::GRANT_FLAGS)
            .completes(&[Role, OneOf(&["read", "readwrite", "write"]), Key, Key])
            .bytes_from(1),
        command("role list", |c| role::list(c).boxed()).about("Lists all roles"),
        command("role revoke-permission", |c| role::revoke_permission(c).boxed())
            .at_most(3)
            .destructive()
            .about("Revokes a permission from a role")
            .usage("<role name> <key> [endkey]")
            .example("role revoke-permission --prefix reader app/")
            .flags(role::RANGE_FLAGS)
            .completes(&[Role, Key, Key])
            .bytes_from(1),
        command("cert create", |c| ready(cert::create::run(c)).boxed())
            .about("Creates certificates for members and clients, and their certificate authorities (CAs)")
            .usage("<directory> [<member name>=<host>,...]... [options]")
            .example("cert create pki m1=10.0.0.1 m2=10.0.0.2 m3=10.0.0.3 --client root")
            .flags(cert::create::FLAGS)
            .completes(&[File])
            .of(OWN),
        command("cert inspect", |c| ready(cert::inspect::run(c)).boxed())
            .about("Shows certificates, and checks their expiry, chains and keys")
            .usage("<file or directory>...")
            .example("cert inspect pki -w table")
            .completes(&[Files])
            .formats(&[Json, Simple, Table])
            .of(OWN),
        command("cert renew", |c| ready(cert::renew::run(c)).boxed())
            .about("Renews certificates in place, and keeps their keys")
            .usage("<directory with the CA> [file or directory]... [options]")
            .example("cert renew pki")
            .flags(cert::renew::FLAGS)
            .completes(&[Files])
            .of(OWN),
    ],
};
