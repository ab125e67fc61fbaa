package sim

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/kvasirdb/kvasir/internal/core/hlc"
	"github.com/kvasirdb/kvasir/internal/core/topology"
	adminv1 "github.com/kvasirdb/kvasir/proto/kvasir/admin/v1"
)

// pair is a tenant with its standby. One operator has it at a time.
type pair struct {
	*tenant
	from, to *site
	// renewed is when its endpoints were last given to the sites.
	renewed time.Time
}

// withPair gives a tenant a standby, unless the run has one, and calls do once the standby follows.
func (r *run) withPair(rng *rand.Rand, do func(*pair)) {
	if !r.pairBusy.CompareAndSwap(false, true) {
		return
	}
	defer r.pairBusy.Store(false)
	if r.pair == nil {
		t := r.tenants.pick(rng, shop, cache, scratch)
		t.paired.Store(true)
		r.pair = &pair{tenant: t, from: r.home(), to: r.sites[1], renewed: time.Now()}
		if !r.home().insist("standby add away -n %s --wait=false --yes", t.name) {
			return
		}
	}
	if r.pair.awaitFollowing() {
		do(r.pair)
	}
}

// role returns the role of the tenant at a site.
func (p *pair) role(at *site) topology.StandbyRole {
	if ns := at.topology().Namespace(p.name); ns != nil {
		return ns.Standby.Role
	}
	return topology.Unpaired
}

// hasCopier reports whether a copier has been named for the standby. Right after a switch, none has.
func (p *pair) hasCopier() bool {
	ns := p.to.topology().Namespace(p.name)
	return ns != nil && ns.CopierTerm != 0
}

func (p *pair) status(at *site) (*adminv1.GetStandbyResponse, error) {
	return within(ringQuestion, at.control.GetStandby, &adminv1.GetStandbyRequest{Namespace: p.name})
}

// renew runs kvctl standby add again where the manual asks for that: after a recovery, and when the nodes have changed.
func (p *pair) renew() {
	recovered := slices.ContainsFunc(p.r.sites, func(s *site) bool { return s.recoveredAt.Load() >= p.renewed.UnixNano() })
	nodesChange := p.r.fleet != nil && time.Since(p.renewed) > 30*time.Second
	if !recovered && !nodesChange {
		return
	}
	began := time.Now()
	from, to := p.from, p.to
	if p.role(from) != topology.Primary && p.role(to) == topology.Primary {
		from, to = to, from
	}
	if _, ok := from.kvctl("standby add %s -n %s --wait=false", to.name, p.name); ok {
		p.renewed = began
	} else {
		time.Sleep(2 * time.Second)
	}
}

// maxStandbyLag is how far a standby that follows may be behind.
const maxStandbyLag = 20 * time.Second

// awaitFollowing reports whether the standby has come to follow in time.
func (p *pair) awaitFollowing() bool {
	return p.r.await(func() string {
		p.renew()
		s, err := p.status(p.to)
		behind := time.Since(time.UnixMilli(int64(s.GetMomentMs())))
		if err == nil && p.role(p.to) == topology.Following && !s.GetCopying() && behind < maxStandbyLag {
			return ""
		}
		time.Sleep(time.Second)
		return fmt.Sprintf("the standby of %s in %s does not follow: %v %v", p.name, p.to.name, s, err)
	})
}

// handedOver turns the clients to the former standby.
func (p *pair) handedOver() {
	p.from, p.to = p.to, p.from
	p.primary.Store(p.from)
	p.handovers.Add(1)
}

// switchStandby exchanges the roles of a pair, which must lose no write.
func (r *run) switchStandby(rng *rand.Rand) {
	r.withPair(rng, func(p *pair) {
		if rng.IntN(3) == 0 {
			return
		}
		p.handovers.Add(1)
		switched := r.await(func() string {
			if p.role(p.to) == topology.Primary {
				return ""
			}
			p.renew()
			s, err := p.status(p.from)
			if err == nil && topology.StandbyRole(s.GetNamespace().GetStandby().GetRole()) == topology.Primary && !s.GetPair().GetSwitching() {
				// kvctl would switch back if an earlier request took effect in the meantime. The primary's end never does.
				_, err = within(ringQuestion, p.from.control.ChangeStandby, &adminv1.ChangeStandbyRequest{
					Name: p.name, Change: &adminv1.ChangeStandbyRequest_Action_{Action: adminv1.ChangeStandbyRequest_ACTION_SWITCH},
				})
				r.history.Note("%s is to hand %s over: %v", p.from.name, p.name, err)
			}
			time.Sleep(time.Second)
			return fmt.Sprintf("%s does not hand %s over: %v %v", p.from.name, p.name, s, err)
		})
		if switched {
			r.did("switch to a standby")
			p.handedOver()
		}
	})
}

// promoteStandby cuts the sites of a pair apart, and promotes the standby. That must then have the moment that it states.
func (r *run) promoteStandby(rng *rand.Rand) {
	r.withPair(rng, func(p *pair) {
		if r.cfg.Has(Recoveries) && !p.hasCopier() {
			return // only the orchestrators know its moment yet, and after their recovery it is rightly not promoted (rule 20 of control/cutover)
		}
		defer r.timeline.begin(Promotions)()
		between(p.from, p.to, r.w.Net.Cut)
		defer between(p.from, p.to, r.w.Net.Heal)
		r.history.Note("%s is cut off from %s", p.from.name, p.to.name)
		pause(rng, 20)
		if r.cfg.Has(Recoveries) && rng.IntN(3) > 0 {
			p.to.recoverOrchestrators(rng)
		}
		for !r.inEmergency.CompareAndSwap(false, true) {
			time.Sleep(time.Second)
		}
		defer r.inEmergency.Store(false)
		defer p.halt()()
		p.handovers.Add(1)
		var moment time.Time
		promoted := r.await(func() string {
			output := ""
			if p.role(p.to) == topology.Following {
				output, _ = p.to.kvctl("standby promote -n %s --yes", p.name)
			}
			s, err := p.status(p.to)
			if err == nil && topology.StandbyRole(s.GetNamespace().GetStandby().GetRole()) == topology.Primary && p.role(p.to) == topology.Primary {
				moment = hlc.Timestamp(s.GetPair().GetMoment()).Time()
				return ""
			}
			time.Sleep(time.Second)
			return fmt.Sprintf("the standby of %s in %s is not promoted: %s %v %v", p.name, p.to.name, output, s, err)
		})
		if !promoted {
			return
		}
		r.did("promotion")
		r.history.Note("%s of %s is promoted with the writes up to %s", p.name, p.to.name, moment.Sub(r.history.began))
		p.handedOver()
		r.await(func() string { return p.judgeNamespace("after its promotion", p.from, p.name, p.ledger.around(moment)) })
		p.ledger.promoted(moment)
	})
}
