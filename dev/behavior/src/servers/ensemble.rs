//! Three-node clusters of etcd, ZooKeeper or Consul, and replicas of the lock service, with what fault injection needs of them.

use std::io;
use std::sync::Arc;

use leasehold_testkit::cluster::{Cluster, Member};
use leasehold_testkit::{Server, consul, etcd, zookeeper};

use super::running::Servers;
use super::service::Service;
use super::{kubernetes, s3};

/// Servers of which one may fail at a time. All methods block.
pub(crate) trait Ensemble: Servers {
    /// The members.
    fn members(&self) -> Vec<&Server>;

    /// Which of the members leads, once one does.
    fn leader(&self) -> io::Result<usize>;

    /// Partitions a member from the others.
    fn cut_off(&self, member: usize) -> io::Result<()>;

    /// Ends the partition of a member.
    fn join_again(&self, member: usize) -> io::Result<()>;
}

/// Servers that faults can be injected into.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Kind {
    /// Three servers of Consul.
    Consul,
    /// Three members of etcd.
    Etcd,
    /// A Kubernetes API server and its etcd.
    Kubernetes,
    /// One MinIO server.
    S3,
    /// Three servers of ZooKeeper.
    Zookeeper,
    /// Two replicas of the lock service on Redis.
    #[value(name = "service+redis")]
    ServiceRedis,
    /// Two replicas of the lock service on PostgreSQL.
    #[value(name = "service+postgres")]
    ServicePostgres,
    /// Two replicas of the lock service on etcd.
    #[value(name = "service+etcd")]
    ServiceEtcd,
}

impl Kind {
    /// Whether the members are replicas of the lock service.
    pub(crate) fn is_service(self) -> bool {
        matches!(self, Self::ServiceRedis | Self::ServicePostgres | Self::ServiceEtcd)
    }

    /// Starts an ensemble of this kind.
    pub(crate) fn start(self) -> io::Result<Arc<dyn Ensemble>> {
        Ok(match self {
            Self::Consul => Arc::new(consul::Consul::builder().divisible().start_cluster()?),
            Self::Etcd => Arc::new(etcd::Etcd::builder().divisible().start_cluster()?),
            Self::Kubernetes => Arc::new(kubernetes::unreplicated()?),
            Self::S3 => Arc::new(s3::unreplicated()?),
            Self::Zookeeper => {
                let member = zookeeper::ZooKeeper::builder().option("maxSessionTimeout", "60000");
                Arc::new(zookeeper::Ensemble::start_partitionable_with(member)?)
            }
            Self::ServiceRedis => Service::on_redis()?,
            Self::ServicePostgres => Service::on_postgres()?,
            Self::ServiceEtcd => Service::on_etcd()?,
        })
    }
}

impl<M: Member> Ensemble for Cluster<M>
where
    Self: Servers,
{
    fn members(&self) -> Vec<&Server> {
        self.nodes().iter().map(|node| &**node).collect()
    }

    fn leader(&self) -> io::Result<usize> {
        let leader = self.leader()?.port();
        Ok(self.nodes().iter().position(|node| node.port() == leader).expect("the leader is a member"))
    }

    fn cut_off(&self, member: usize) -> io::Result<()> {
        self.cut_off(&self.nodes()[member])
    }

    fn join_again(&self, _member: usize) -> io::Result<()> {
        self.heal();
        Ok(())
    }
}

impl Servers for (zookeeper::Ensemble, zookeeper::Partition) {
    fn url(&self) -> String {
        Servers::url(&self.0)
    }
}

impl Ensemble for (zookeeper::Ensemble, zookeeper::Partition) {
    fn members(&self) -> Vec<&Server> {
        self.0.members().iter().map(|member| &**member).collect()
    }

    fn leader(&self) -> io::Result<usize> {
        Ok(self.0.leader()?.0)
    }

    fn cut_off(&self, member: usize) -> io::Result<()> {
        self.1.cut_off(member)
    }

    fn join_again(&self, member: usize) -> io::Result<()> {
        self.1.heal(member)
    }
}
