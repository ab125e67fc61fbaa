package sim

// What a run has, by its seed.
var HasPartitions, HasFeeds, HasBackups = RunConfig.partitioned, RunConfig.feeds, RunConfig.backups
