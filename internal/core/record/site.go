package record

// A site is a number, 1 to 255, that distinguishes linked clusters. Their nodes have the same incarnations, so two writes could otherwise
// share a version. The versions of a linked namespace have the site in bits of the incarnation that are 0 for the first 65,535 nodes of a
// cluster.
const (
	siteShift = 16
	siteMask  = 0xff << siteShift
)

// AtSite returns the version as one of a site. Site 0 changes nothing.
func (v Version) AtSite(site uint8) Version {
	if site != 0 {
		v.Incarnation = v.Incarnation&^siteMask | uint64(site)<<siteShift
	}
	return v
}

// Site returns where a value was written, or 0 if its namespace had no link then. Its expiry may have been changed elsewhere.
func (v Version) Site() uint8 { return uint8(v.Incarnation >> siteShift) }
