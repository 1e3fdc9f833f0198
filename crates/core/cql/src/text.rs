//! What servers and clients of the text protocol share: replies, the text of their cells, and help.

pub mod cell_text;
pub mod column_list;
pub mod help;
pub mod reply;
pub mod watch;
