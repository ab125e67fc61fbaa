package collection

import (
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/redis/btree"
)

// A command that removes a long range neither reads nor deletes its pages. It cuts the subtrees off, and lists them in trash pages, which are
// inner nodes that no tree has. The sweeper has them reclaimed.

// FirstTrashPage is the least number of a trash page.
const FirstTrashPage = 1 << 63

// cutAbove is the length of the longest range whose pages are deleted at once.
var cutAbove = metamorphic.Limit("collection.cutAbove", 256, 4)

// deleteRange removes the entries of a tree with ranks in [from, to).
func (c *Collection) deleteRange(tree, from, to int) {
	if to-from <= cutAbove {
		c.trees[tree].DeleteRange(from, to)
	} else {
		c.trees[tree].Cut(from, to, c.toTrash, func([]byte) {})
	}
}

func (c *Collection) toTrash(node []byte) {
	if !mutant.On("trash-forgotten") {
		c.pages.Write(c.pages.Allocate()|FirstTrashPage, node)
	}
}

// Reclaim deletes a trash page and the leaves below it. Inner nodes below it become trash pages. It returns by how many the pages have
// decreased.
func (c *Collection) Reclaim(trash uint64) (deleted int) {
	node := c.pages.Read(trash)
	if node == nil {
		return 0
	}
	children, leaves := btree.Children(node)
	for _, number := range children {
		if !leaves {
			c.pages.Write(number|FirstTrashPage, c.pages.Read(number))
		} else if deleted++; c.hasStaleNames() {
			for key := range btree.Keys(c.pages.Read(number)) {
				SortedSet{Table{c}}.dropStaleName(key)
			}
		}
		c.pages.Write(number, nil)
	}
	c.pages.Write(trash, nil)
	return deleted + 1
}

// SaveReclaimed is Save after Reclaim. It returns nil if the value of the key stays as it is.
func (c *Collection) SaveReclaimed() []byte {
	if c.Event = ""; c.namesDropped {
		return c.Save()
	}
	c.pages.save()
	return nil
}
