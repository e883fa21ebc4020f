package block

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"slices"
	"sync"

	"github.com/cespare/xxhash/v2"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

const (
	// Size is the size of a block. All offsets and lengths are multiples of it.
	Size = 4096
	// MaxIO is the longest read or write, in bytes.
	MaxIO = maxRun * Size

	maxRun    = 256 // blocks
	maxBlocks = holdfast.MaxVolumeSize / Size
	sumSize   = 8

	// Digests of regions with a special meaning. A checksum is also empty if its block has only zeros.
	empty = 0
	dirty = 1

	maxDigests = 4 << 20 // bytes, for the largest volume
)

// regionBlocks is the number of blocks in a region. The simulation lowers it.
var regionBlocks int64 = 4096

var le = binary.LittleEndian

// state is what a copy records about itself. It is rewritten in place within one sector, which also works on a full disk.
type state struct {
	Position holdfast.DatabasePosition // Offset is the generation; zero until the copy was complete once
	Sealed   uint64                    // orders of earlier epochs are ignored
	Scrubbed int64                     // Unix time
	Partial  bool                      // a resynchronization has begun and not finished
}

// diskCopy is a copy's files:
//
//	image  the device's content
//	sums   a checksum of each block
//	index  the state, and from the second block on a digest of each region's checksums
//
// Two copies find their differences by comparing digests and then checksums, whatever their history. The digests are also the
// write-intent map: a region is durably marked dirty before it is written, and its checksums are recomputed after a crash. So a
// flush has to sync only the image.
//
// Only sync is safe for concurrent use. After an error, the copy must be opened again.
type diskCopy struct {
	state
	image, sums, index File
	seed               uint64         // so that nobody can prepare colliding blocks without knowing the volume's ID
	digests            []byte         // as in the index
	written            map[int64]bool // the dirty regions, and whether each was written since idleRegions

	syncing sync.Mutex
	syncErr error // the kernel reports a failed writeback only once
}

var errDamagedIndex = errors.New("the index of its copy is damaged: delete the copy's directory to rebuild it from the primary")

func openCopy(open func(name string) (File, error), id string) (_ *diskCopy, err error) {
	c := &diskCopy{seed: xxhash.Sum64String(id), written: map[int64]bool{}}
	defer func() {
		if err != nil {
			c.close()
		}
	}()
	for name, f := range map[string]*File{"image": &c.image, "sums": &c.sums, "index": &c.index} {
		if *f, err = open(name); err != nil {
			return nil, err
		}
		if err := (*f).Sync(); err != nil { // a killed process may have left unsynced writes
			return nil, err
		}
		(*f).Evict() // after a failed sync, the cache has data that the disk lacks
	}
	header := make([]byte, sumSize+binary.Size(c.state))
	if err := readSparse(c.index, header, 0); err != nil {
		return nil, err
	}
	if _, err := binary.Decode(header[sumSize:], le, &c.state); err != nil || le.Uint64(header) != c.sum(header[sumSize:]) {
		return nil, errDamagedIndex
	}
	if c.digests, err = io.ReadAll(io.NewSectionReader(c.index, Size, maxDigests)); err != nil {
		return nil, err
	}
	if _, err := c.image.ReadAt(header[:1], 0); errors.Is(err, io.EOF) && c.Position.Timeline > 0 {
		return nil, errors.New("the image of its copy is missing: delete the copy's directory to rebuild it from the primary")
	}
	return c, c.recomputeSums()
}

// recomputeSums makes the checksums of the dirty regions match their data.
func (c *diskCopy) recomputeSums() error {
	step := min(maxRun, regionBlocks)
	data, sums := make([]byte, step*Size), make([]byte, step*sumSize)
	for region := range count(c.digests) {
		if entry(c.digests, region) != dirty {
			continue
		}
		c.written[region] = false
		for at := region * regionBlocks; at < (region+1)*regionBlocks; at += step {
			if err := readSparse(c.image, data, at*Size); err != nil {
				return err
			}
			c.sumAll(sums, data)
			if _, err := c.sums.WriteAt(sums, at*sumSize); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *diskCopy) close() {
	for _, f := range []File{c.image, c.sums, c.index} {
		if f != nil {
			f.Close()
		}
	}
}

// count returns the number of entries in a table of checksums or digests.
func count(table []byte) int64 { return int64(len(table) / sumSize) }

// entry returns an entry of such a table. Those past its end are empty.
func entry(table []byte, i int64) uint64 {
	if i >= count(table) {
		return empty
	}
	return le.Uint64(table[i*sumSize:])
}

func allZero(p []byte) bool { return p[0] == 0 && bytes.Equal(p[1:], p[:len(p)-1]) }

// sum is not a CRC, because ext4 ends blocks with their own CRC32C, which would make it a constant.
func (c *diskCopy) sum(p []byte) uint64 {
	if allZero(p) {
		return empty
	}
	var h xxhash.Digest
	h.ResetWithSeed(c.seed)
	_, _ = h.Write(p) // it never fails
	return max(h.Sum64(), dirty+1)
}

func (c *diskCopy) sumAll(sums, data []byte) {
	for i := range count(sums) {
		le.PutUint64(sums[i*sumSize:], c.sum(data[i*Size:][:Size]))
	}
}

func (c *diskCopy) sync(files ...File) error {
	c.syncing.Lock()
	defer c.syncing.Unlock()
	for _, f := range files {
		if c.syncErr == nil {
			c.syncErr = f.Sync()
		}
	}
	return c.syncErr
}

// save durably applies change to the state.
func (c *diskCopy) save(change func(*state)) error {
	next := c.state
	if change(&next); next == c.state {
		return nil
	}
	body, _ := binary.Append(nil, le, next) // it has a fixed size
	if _, err := c.index.WriteAt(append(le.AppendUint64(nil, c.sum(body)), body...), 0); err != nil {
		return err
	}
	c.state = next
	return c.sync(c.index)
}

// advance records that the copy is complete at a position, after all its data is on the disk.
func (c *diskCopy) advance(to holdfast.DatabasePosition) error {
	if err := c.sync(c.image); err != nil {
		return err
	}
	return c.save(func(s *state) { s.Position, s.Partial = to, false })
}

func (c *diskCopy) setDigest(region int64, digest uint64) error {
	c.digests = append(c.digests, make([]byte, max(0, (region+1)*sumSize-int64(len(c.digests))))...)
	le.PutUint64(c.digests[region*sumSize:], digest)
	_, err := c.index.WriteAt(c.digests[region*sumSize:][:sumSize], Size+region*sumSize)
	return err
}

// markDirty must precede a change of n blocks from at.
func (c *diskCopy) markDirty(at, n int64) error {
	marked := false
	for region := at / regionBlocks; region*regionBlocks < at+n; region++ {
		if c.written[region] = true; entry(c.digests, region) != dirty {
			if err := c.setDigest(region, dirty); err != nil {
				return err
			}
			marked = true
		}
	}
	if !marked {
		return nil
	}
	return c.sync(c.index)
}

func (c *diskCopy) write(at int64, sums, data []byte) error {
	if err := c.markDirty(at, count(sums)); err != nil {
		return err
	}
	if _, err := c.image.WriteAt(data, at*Size); err != nil {
		return err
	}
	_, err := c.sums.WriteAt(sums, at*sumSize)
	return err
}

// discard frees n blocks from at. It skips empty regions, so that trimming a new file system dirties none.
func (c *diskCopy) discard(at, n int64) error {
	for end := min(at+n, count(c.digests)*regionBlocks); at < end; at += n {
		if n = min(end-at, regionBlocks-at%regionBlocks); entry(c.digests, at/regionBlocks) == empty {
			continue
		}
		if err := c.markDirty(at, n); err != nil {
			return err
		}
		if err := errors.Join(c.image.Punch(at*Size, n*Size), c.sums.Punch(at*sumSize, n*sumSize)); err != nil {
			return err
		}
	}
	return nil
}

// read fills sums and data from block at, and returns the blocks that do not match their checksums.
func (c *diskCopy) read(at int64, sums, data []byte) (corrupt []int64, err error) {
	if err := readSparse(c.sums, sums, at*sumSize); err != nil {
		return nil, err
	}
	unreadable := readSparse(c.image, data, at*Size) != nil
	for i := range count(sums) {
		block := data[i*Size:][:Size]
		if unreadable && readSparse(c.image, block, (at+i)*Size) != nil || c.sum(block) != entry(sums, i) {
			corrupt = append(corrupt, at+i) // its repair makes the disk replace a bad sector
		}
	}
	return corrupt, nil
}

func (c *diskCopy) regionSums(region int64) ([]byte, error) {
	sums := make([]byte, regionBlocks*sumSize)
	return sums, readSparse(c.sums, sums, region*regionBlocks*sumSize)
}

// currentDigests returns the digests of all regions, including the dirty ones.
func (c *diskCopy) currentDigests() ([]byte, error) {
	digests := slices.Clone(c.digests)
	for region := range c.written {
		sums, err := c.regionSums(region)
		if err != nil {
			return nil, err
		}
		le.PutUint64(digests[region*sumSize:], c.sum(sums))
	}
	return digests, nil
}

// idleRegions returns the dirty regions that were not written since the last call.
func (c *diskCopy) idleRegions() (idle []int64) {
	for _, region := range slices.Sorted(maps.Keys(c.written)) {
		if !c.written[region] {
			idle = append(idle, region)
		}
		c.written[region] = false
	}
	return idle
}

// markClean stores the digests of the regions that are still idle. The image and the sums must have been synced since idleRegions.
func (c *diskCopy) markClean(idle []int64) error {
	for _, region := range idle {
		if c.written[region] {
			continue
		}
		sums, err := c.regionSums(region)
		if err != nil {
			return err
		}
		if err := c.setDigest(region, c.sum(sums)); err != nil {
			return err
		}
		delete(c.written, region)
	}
	return nil
}
