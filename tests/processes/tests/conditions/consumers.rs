//! Conditions of consumers, of clients and of the limits that they reach.
