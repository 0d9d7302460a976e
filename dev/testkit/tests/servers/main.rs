//! The servers and the proxy behave as other tests assume.

mod consul;
mod etcd;
mod mariadb;
mod postgres;
mod proxy;
mod redis;
mod redis_cluster;
mod redis_sentinels;
mod zookeeper;
