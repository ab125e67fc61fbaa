package partition

import (
	"math"

	"github.com/kvasirdb/kvasir/internal/core/caspaxos"
	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/metamorphic"
	"github.com/kvasirdb/kvasir/internal/core/mutant"
	"github.com/kvasirdb/kvasir/internal/core/record"
)

// A busy partition fills a ledger within milliseconds, and a request is repeated after seconds. So the head moves its older requests into
// pages: rows that expire, and are named by the time of their latest request. Ledger.Forgotten of the head names the latest page, and
// that of each page the one before. Where a page is missing, requests are forgotten (rule 10).
const (
	// A head keeps keptRequests once it has twice as many, and none once their replies exceed keptRepliesBytes.
	keptRequests = 16
	// maxPagesRead bounds how many pages are read for one request.
	maxPagesRead = 1024
)

// maxIndexed is how many requests a generation of a LedgerIndex has.
var maxIndexed = metamorphic.Limit("partition.maxIndexed", 1<<16, 64)

var keptRepliesBytes = metamorphic.Limit("partition.keptRepliesBytes", 8<<10, 64)

// LedgerIndex knows the requests of the latest pages, so that a new request needs none of these. The zero value is empty.
type LedgerIndex struct {
	// recent has the pages of the requests in (middle, latest] by their identifiers, and older those in (oldest, middle].
	recent, older          map[uint64]hlc.Timestamp
	oldest, middle, latest hlc.Timestamp
}

// continueAt empties the index unless it ends with a page.
func (x *LedgerIndex) continueAt(page hlc.Timestamp) {
	if x.latest != page {
		*x = LedgerIndex{oldest: page, middle: page, latest: page}
	}
}

func withPage(pages map[uint64]hlc.Timestamp, page hlc.Timestamp, requests record.Requests) map[uint64]hlc.Timestamp {
	if pages == nil {
		pages = map[uint64]hlc.Timestamp{}
	}
	for r := range requests.All() {
		pages[r.ID] = page
	}
	return pages
}

// spill moves the older requests of a head into a page, if it has too many.
func (r *Round) spill(head *record.Record) (_ Row, ok bool) {
	all, replies, keep := *head.Ledger, head.Replies(), keptRequests
	if len(replies) > keptRepliesBytes {
		keep = 0
	} else if all.Requests.Len() < 2*keptRequests {
		return Row{}, false
	}
	kept, name := all.Requests.Since(0, keep)
	keptReplies := replies.After(name, math.MaxInt)
	*head = head.WithReplies(keptReplies)
	head.Ledger = &record.Ledger{Requests: kept, Forgotten: max(name, all.Forgotten)}
	all.Requests = all.Requests[:len(all.Requests)-len(kept)]

	x := r.Index
	if x.continueAt(all.Forgotten); len(x.recent) >= maxIndexed {
		x.recent, x.older, x.oldest, x.middle = nil, x.recent, x.middle, x.latest
	}
	x.recent, x.latest = withPage(x.recent, name, all.Requests), name

	page := record.Record{Version: r.ballot, Kind: record.Value, ExpiresAt: r.ballot.Time.Millis() + caspaxos.KeepRequests.Milliseconds(), Ledger: &all}
	return Row{Key: ledgerPageKey(ofReserved(r.HeadKey), name), Record: record.Encode(page.WithReplies(replies[:len(replies)-len(keptReplies)]))}, true
}

// earlier is caspaxos.Found.Earlier. For a first attempt it looks back only as far as a key by itself does: all requests of the partition
// wait meanwhile, and the client can simply send that one again.
func (r *Round) earlier(c *caspaxos.Change) record.Record {
	if mutant.On("ledger-pages-ignored") {
		return record.Record{Ledger: &record.Ledger{}}
	}
	x := r.Index
	name := max(x.recent[c.ID], x.older[c.ID], x.oldest)
	if c.ReadOnly && name == x.oldest { // it can run again
		return record.Record{Ledger: &record.Ledger{}}
	}
	for range maxPagesRead {
		if name < c.Since || name == x.oldest && (len(x.older) >= 2*maxIndexed || !c.Sent && len(x.recent)+len(x.older) >= caspaxos.MaxRequests) {
			break
		}
		page, _, _ := r.read(ledgerPageKey(ofReserved(r.HeadKey), name), r.Stored)
		if page.Ledger == nil {
			break
		}
		if name == x.oldest {
			x.older, x.oldest = withPage(x.older, name, page.Ledger.Requests), page.Ledger.Forgotten
		}
		if _, ok := page.Ledger.Requests.Find(c.ID); ok {
			return page
		}
		name = page.Ledger.Forgotten
	}
	return record.Record{Ledger: &record.Ledger{Forgotten: name}}
}
