//! Clients of other nodes: what is done to one by its number may be asked of any node.

use commands::Reply;
use runtime::Store;

use super::Clients;

/// What is to be done to a client that another node has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Deed {
    pub(crate) client: u64,
    pub(crate) what: What,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum What {
    /// Its waiting for a key ends as if its time were over.
    EndWait,
    /// Its waiting for a key ends with an error.
    Unblock,
    Kill,
}

/// What another node is asked begins with this, where the questions about publish and subscribe have their numbers.
const DEED: u8 = 65;

impl Deed {
    /// Has the node do it that has the client; 1 if that did, 0 if there was nothing to do it to.
    pub(crate) async fn carry_out(self, store: &Store) -> Reply<'static> {
        let answers = store.ask_others(&self.encode()).await;
        let is_done = answers.iter().any(|answer| answer == &[1]);
        Reply::Integer(i64::from(is_done))
    }

    fn encode(self) -> Vec<u8> {
        let mut question = vec![DEED, self.what as u8];
        question.extend(self.client.to_le_bytes());
        question
    }

    fn decode(question: &[u8]) -> Option<Deed> {
        let [DEED, what, client @ ..] = question else {
            return None;
        };
        let what = [What::EndWait, What::Unblock, What::Kill]
            .into_iter()
            .find(|known| *known as u8 == *what)?;
        let client = u64::from_le_bytes(client.try_into().ok()?);
        Some(Deed { client, what })
    }
}

impl Clients {
    /// Does what another node asks for; none if that is no question about a client. An answer is whether it was done.
    pub(crate) fn hear(&self, question: &[u8]) -> Option<Vec<u8>> {
        let Deed { client, what } = Deed::decode(question)?;
        let is_done = self.get(client).is_some_and(|client| match what {
            What::EndWait => client.unblock(false),
            What::Unblock => client.unblock(true),
            What::Kill => {
                self.kill(&client);
                true
            }
        });
        Some(vec![u8::from(is_done)])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_question_about_a_client_is_understood_and_no_other() {
        for what in [What::EndWait, What::Unblock, What::Kill] {
            let deed = Deed {
                client: 3 << 32 | 7,
                what,
            };
            assert_eq!(Deed::decode(&deed.encode()), Some(deed));
        }
        assert_eq!(Deed::decode(&[DEED, 9, 0, 0, 0, 0, 0, 0, 0, 0]), None);
        assert_eq!(Clients::default().hear(&[1, 2, 3]), None);
    }
}
