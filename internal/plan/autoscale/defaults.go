package autoscale

import (
	"time"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// Defaults returns a policy that scales between lowest and most replicas on in-flight requests,
// with default values for all optional settings.
func Defaults(lowest, most int) holdfast.Scale {
	return holdfast.Scale{
		Min: lowest, Max: most,
		Signals: []holdfast.Signal{{Kind: holdfast.InFlight, Target: 20}},
		Use:     0.75, Tolerance: 0.1, UpRate: 1000, DownRate: 2,
		Window: holdfast.Duration(20 * time.Second), Burst: holdfast.Duration(time.Second),
		Down: holdfast.Duration(30 * time.Second), Idle: holdfast.Duration(time.Minute),
	}
}
