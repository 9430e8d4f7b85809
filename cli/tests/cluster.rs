//! Runs quoratectl as a process against members that run inside the test.

mod archive;
mod backup;
mod cert;
mod check;
mod command;
mod completion;
mod contexts;
mod data;
mod doctor;
mod input;
mod learner;
mod lock;
mod login;
mod member_names;
mod mirror;
mod names;
mod relay;
mod released;
mod server;
mod status;
mod survivor;
mod terminal;
mod top;
mod undo;
mod upgrade;
mod usage;
