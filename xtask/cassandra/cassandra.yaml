# Settings of the Cassandra nodes that xtask starts. The launcher appends addresses, timeouts and the commit log's modes.
cluster_name: xtask
num_tokens: 16
partitioner: org.apache.cassandra.dht.Murmur3Partitioner
endpoint_snitch: SimpleSnitch
auto_bootstrap: false
auto_snapshot: false

# What Cassandra 5 recommends for new clusters.
storage_compatibility_mode: NONE
memtable_allocation_type: offheap_objects
memtable: {configurations: {trie: {class_name: TrieMemtable}, default: {inherits: trie}}}
sstable: {selected_format: bti}
default_compaction: {class_name: UnifiedCompactionStrategy, parameters: {scaling_parameters: T4}}
paxos_variant: v2
trickle_fsync: true
column_index_size: 4KiB
key_cache_size: 0MiB

# Tables are filled in batches, each of which would be logged.
batch_size_warn_threshold: 40KiB
