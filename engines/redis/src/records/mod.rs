mod hash;
mod jobs;
mod setting;
