//! Creates command ids: the 16 bytes by which a partition recognizes a repeated command. An id is generated, or derived from the
//! idempotency key that a client supplied.
use super::Services;
use crate::service::{CommandId, hash_parts};
use uuid::Uuid;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

impl Services {
    /// Creates a unique idempotency key, for a command whose caller supplied none. It is a UUIDv7, so ids that are
    /// derived from it are ordered by time.
    pub fn new_id(&self) -> CommandId {
        let Ok(log) = self.registry.log() else { return CommandId(Uuid::now_v7().into_bytes()) };
        let env = log.env();
        let millis = env.clock.now().0 / 1000;
        CommandId(
            uuid::Builder::from_unix_timestamp_millis(millis, &first_10(env.rng.next_id())).into_uuid().into_bytes(),
        )
    }
}

fn first_10(random: [u8; 16]) -> [u8; 10] {
    let mut first = [0; 10];
    first.copy_from_slice(&random[..10]);
    first
}

/// Derives the id of a command from an idempotency key that a client supplied.
///
/// The id is a hash of the caller, the service and the key, so a caller cannot use the keys of another one. If the key
/// is a UUIDv7, the id has the same time in its first 48 bits. Resources are named after these ids, and lists and
/// storage rely on their order.
///
/// An empty `principal` means that nobody signs in, so there is only one caller. Then a UUID is used as it is, and
/// other keys are hashed together with the service. This must not change: the ids are stored in logs, and a request
/// that is sent again must find its earlier attempt.
pub fn id_of_key(principal: &str, service: &str, key: &str) -> CommandId {
    let uuid = Uuid::try_parse(key).ok();
    if principal.is_empty() {
        let hashed = || Uuid::new_v8(xxh3_128(format!("\0{service}\0{key}").as_bytes()).to_be_bytes());
        return CommandId(uuid.unwrap_or_else(hashed).into_bytes());
    }

    let mut id = hash_parts(&[principal, service, key]);
    if let Some(uuid) = uuid.filter(|uuid| uuid.get_version_num() == 7) {
        id[..6].copy_from_slice(&uuid.as_bytes()[..6]);
    }
    CommandId(Uuid::new_v8(id).into_bytes())
}

/// The hash of an idempotency key, which all commands of its request share. Never 0.
pub fn hash_of_key(key: &str) -> u64 {
    xxh3_64(key.as_bytes()).max(1)
}

/// Derives the id for one of several commands of a request. `part` tells them apart.
pub fn derived_id(id: CommandId, part: &str) -> CommandId {
    let content = [&id.0, part.as_bytes()].concat();
    CommandId(Uuid::new_v8(xxh3_128(&content).to_be_bytes()).into_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Logs store these ids, so they never change. They were computed with the Python packages `blake3` and `xxhash`.
    #[test]
    fn ids_match_their_test_vectors() {
        let v7 = "01890a5d-ac96-774b-bcce-b302099a8057";
        for (id, expected) in [
            (id_of_key("", "order", v7), v7),
            (id_of_key("", "order", "mine"), "c64660fa-143c-8dbb-896b-c12284e4d434"),
            (id_of_key("ada", "order", "mine"), "087683cd-dbc0-80ab-ac80-6f017af2855e"),
            (id_of_key("ada", "order", v7), "01890a5d-ac96-8a74-9571-b6ad2e06dd26"),
            (derived_id(id_of_key("", "order", v7), "step pay"), "6ed8838d-aebe-827a-b36c-9742d4d254c6"),
        ] {
            assert_eq!(Uuid::from_bytes(id.0).to_string(), expected);
        }
        assert_eq!(hash_of_key("mine"), 0x6bce_ea5f_3c7f_e0a6);
    }

    #[test]
    fn same_key_of_another_principal_or_service_has_another_id() {
        let v7 = "01890a5d-ac96-774b-bcce-b302099a8057";
        let v4 = "f47ac10b-58cc-4372-a567-0e02b2c3d479";
        for key in [v7, v4, "mine"] {
            let id = id_of_key("a", "bc", key);
            assert_eq!(id, id_of_key("a", "bc", key));
            for (principal, service) in [("b", "bc"), ("a", "b"), ("ab", "c"), ("", "bc")] {
                assert_ne!(id, id_of_key(principal, service, key), "{principal:?}, {service:?}, {key}");
            }
        }
    }

    #[test]
    fn ids_of_uuid_v7_keys_are_hashes_in_the_order_of_time() {
        let mut last = None;
        for millis in 1_800_000_000_000..1_800_000_000_100 {
            let key = uuid::Builder::from_unix_timestamp_millis(millis, &[0; 10]).into_uuid();
            let id = id_of_key("ada", "order", &key.to_string());
            assert_ne!(id.0, key.into_bytes());
            assert!(Some(id) > last, "{id:?} is not after {last:?}");
            last = Some(id);
        }
    }
}
