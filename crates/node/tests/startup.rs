//! Founding, joining and recovering, on a disk that loses power.

mod crashes;
mod founding;
mod recovery;
mod tiering;
mod world;
