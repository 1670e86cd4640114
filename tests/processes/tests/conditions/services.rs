//! Conditions of services.
