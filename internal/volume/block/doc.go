// Package block replicates a block device to several nodes. Package plan/failover decides which copy is the primary, and a Member
// carries that out for one copy.
//
// The primary streams writes and flushes, in order, to each standby. All copies write in place, so there is no log whose length
// an election could compare. They store a generation instead:
//
//  1. The primary sends its generation only to the standbys that it counts on, after all data that they lack.
//  2. A flush returns when the primary and all counted standbys have stored it and the generation. Unless the record's Sync is
//     empty, one of them must be in it.
//  3. To stop counting on a standby, the primary starts the next generation.
//
// So a copy with the highest generation among the voters has every acknowledged flush. That also holds while it is
// resynchronized: it then differs from the primary only in writes that were not flushed, and any mix of those is a state that a
// power cut could leave.
//
// It may import package holdfast, internal/sys and libraries.
package block
