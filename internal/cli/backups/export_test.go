package backups

// What the tests in package backups_test use.
type RestoreFlags = restoreFlags

var DropReplaced = dropReplaced
var RestoreOvertaken = restoreOvertaken
var UnorderedName = unorderedName
var ParseMoment = parseMoment
