//! Conditions of disks, of their data, and of backups.
