//! Searches the files of a node as a stranger with its disk would: for a text, or for the key that opens a sealed value.
//!
//! It follows "Keys of people and sealed values" in `docs/internals/disk-format.md`, and uses no code of the runtime.
use base64::{
    Engine as _,
    engine::general_purpose::{STANDARD_NO_PAD, URL_SAFE_NO_PAD},
};
use corduroy_log::{NodeId, testing::Sim};
use memchr::memmem;
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey},
    hkdf::{HKDF_SHA256, Salt},
};
use std::{collections::BTreeMap, fs, path::Path};

/// How protobuf begins field 1 with 32 bytes. Events and states have the key there.
const KEY_FIELD: [u8; 2] = [0x0a, 0x20];

/// The key of a person.
pub type Key = [u8; 32];

/// The contents of files, by path.
#[derive(Debug, Default)]
pub struct Files(pub BTreeMap<String, Vec<u8>>);

impl Files {
    /// Reads all files in and below a directory. A file that is deleted meanwhile is left out.
    pub fn of_directory(directory: &Path) -> Self {
        let mut files = Files::default();
        for path in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
            match fs::read(&path) {
                Ok(bytes) => drop(files.0.insert(path.display().to_string(), bytes)),
                Err(_) => files.0.extend(Files::of_directory(&path).0),
            }
        }
        files
    }

    /// Reads all files of a simulated node. Of a dead node, it reads those that survive a power cut.
    pub fn of_simulated_node(sim: &Sim, node: NodeId) -> Self {
        let disk = if sim.is_alive(node) { sim.env(node).disk } else { sim.durable_disk(node) };
        let mut files = Files::default();

        let mut paths = vec![Path::new("/data").to_owned()];
        while let Some(path) = paths.pop() {
            if let Ok(names) = disk.list(&path) {
                paths.extend(names.iter().map(|name| path.join(name)));
                continue;
            }

            let file = disk.open_read(&path).expect("it is no directory");
            let mut bytes = vec![0; file.len().expect("no fault is injected") as usize];
            file.read_exact_at(0, &mut bytes).expect("no fault is injected");
            files.0.insert(format!("node {node}: {}", path.display()), bytes);
        }
        files
    }

    /// Decrypts the objects of a backup, whose paths are their names. It follows "Backups" in the same document.
    #[must_use]
    pub fn decrypted(self, secret: &[u8; 32]) -> Self {
        let objects = self.0.into_iter().filter(|(name, _)| !name.ends_with("/probe") && !name.ends_with(".tmp"));
        let decrypt = |(name, object): (String, Vec<u8>)| {
            let content =
                decrypt_object(secret, &name, object).unwrap_or_else(|| panic!("{name} is not as documented"));
            (name, content)
        };
        Files(objects.map(decrypt).collect())
    }

    /// The paths of the files that have these bytes: as they are, in hexadecimal, in base64, or as a list of numbers.
    pub fn containing(&self, secret: &[u8]) -> Vec<String> {
        let encodings = encodings(secret);
        let has_secret = |bytes: &[u8]| encodings.iter().any(|encoded| memmem::find(bytes, encoded).is_some());
        self.0.iter().filter(|(_, bytes)| has_secret(bytes)).map(|(path, _)| path.clone()).collect()
    }

    /// Tries all keys in the files on the text of a sealed value. Returns the one that opens it, and the plaintext.
    pub fn find_key(&self, sealed: &str) -> Option<(Key, Vec<u8>)> {
        let mut keys = self.0.values().flat_map(|bytes| {
            memmem::find_iter(bytes, &KEY_FIELD).filter_map(|at| bytes[at + KEY_FIELD.len()..].first_chunk().copied())
        });
        keys.find_map(|key| Some((key, decrypt(&key, sealed)?)))
    }
}

fn decrypt(key: &Key, sealed: &str) -> Option<Vec<u8>> {
    let (ciphertext, person) = sealed.strip_prefix("sealed1:")?.split_once(':')?;
    let mut bytes = URL_SAFE_NO_PAD.decode(ciphertext).ok()?;
    let (nonce, rest) = bytes.split_first_chunk_mut()?;

    let key = blake3::derive_key("corduroy 2027-01-02 sealed value: cipher key", key);
    let key = LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, &key).ok()?);
    Some(key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(person), rest).ok()?.to_vec())
}

fn decrypt_object(secret: &[u8; 32], name: &str, mut object: Vec<u8>) -> Option<Vec<u8>> {
    let (header, rest) = object.split_at_mut_checked(61)?;
    let extracted = Salt::new(HKDF_SHA256, &header[25..57]).extract(secret);
    let key = LessSafeKey::new(extracted.expand(&[b"corduroy backup object"], &CHACHA20_POLY1305).ok()?.into());

    let associated = Aad::from([&*header, name.as_bytes()].concat());
    Some(key.open_in_place(Nonce::assume_unique_for_key([0; 12]), associated, rest).ok()?.to_vec())
}

fn encodings(secret: &[u8]) -> Vec<Vec<u8>> {
    let each = |show: fn(&u8) -> String, separator| Vec::from_iter(secret.iter().map(show)).join(separator);
    let mut texts = vec![
        each(|byte| format!("{byte:02x}"), ""),
        each(|byte| format!("{byte:02X}"), ""),
        each(u8::to_string, ","),
        each(u8::to_string, ", "),
    ];

    // Base64 encodes groups of three bytes, and the secret may begin anywhere in one.
    for rest in (0..3).map(|skipped| &secret[skipped..]) {
        let groups = &rest[..rest.len() / 3 * 3];
        texts.extend([STANDARD_NO_PAD.encode(groups), URL_SAFE_NO_PAD.encode(groups)]);
    }
    texts.into_iter().map(String::into_bytes).chain([secret.to_vec()]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secret_is_found_in_every_encoding() {
        let secret = b"\xfb\xff a secret \xfe of a person";
        let mut texts = vec![
            format!("{secret:?}"),
            serde_json::json!(secret).to_string(),
            format!("{secret:02x?}").replace(", ", ""),
        ];
        texts.extend(
            ["", "a", "ab"].map(|before| STANDARD_NO_PAD.encode([before.as_bytes(), secret, b"after"].concat())),
        );

        let files = Files(texts.iter().map(|text| (text.clone(), text.clone().into_bytes())).collect());
        assert_eq!(files.containing(secret).len(), texts.len());
        assert_eq!(files.containing(b"another secret of a person"), [""; 0]);
    }
}
