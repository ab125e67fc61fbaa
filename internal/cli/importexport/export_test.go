package importexport

// What the tests in package importexport_test use.
var KeysInTurn = keysInTurn
