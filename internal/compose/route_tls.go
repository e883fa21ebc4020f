package compose

import (
	"crypto/tls"
	"strings"

	"github.com/holdfast/holdfast/pkg/holdfast"
)

// tls reads where the certificate of the route's host comes from.
func (r *reader) tls(out *holdfast.Route) {
	v, ok := r.get("tls")
	if !ok {
		return
	}
	m, isMap := v.(map[string]any)
	if !isMap {
		out.TLS = r.certSource("tls", v)
	} else {
		out.TLS = r.tlsOptions(m)
	}
}

func (r *reader) tlsOptions(m map[string]any) *holdfast.TLS {
	in := r.e.read(r.at("tls"), m)
	defer in.done()
	var t *holdfast.TLS
	from, isFrom := in.get("from")
	cert, key := in.text("cert"), in.text("key")
	hsts := in.duration("hsts", 0, true)
	switch {
	case isFrom && (cert != "" || key != ""), !isFrom && (cert == "" || key == ""):
		r.e.bad(r.at("tls"), "set either cert and key, or from")
		return nil
	case isFrom:
		t = in.certSource("from", from)
	default:
		t = in.certFiles(cert, key)
	}
	if t != nil {
		t.HSTS = hsts
	}
	return t
}

func (r *reader) certSource(key string, v any) *holdfast.TLS {
	switch from := v; from {
	case "auto", "local":
		return &holdfast.TLS{From: holdfast.CertSource(from.(string))}
	case "off", false: // YAML 1.1 reads off as false
		return nil
	}
	r.e.bad(r.at(key), "must be auto, local, off, or a mapping with cert and key")
	return nil
}

// certFiles reads a certificate and its key from secrets or configs.
func (r *reader) certFiles(cert, key string) *holdfast.TLS {
	certData, ok := r.gatewayFile("cert", cert)
	keyData, keyOK := r.gatewayFile("key", key)
	if !ok || !keyOK {
		return nil
	}
	if _, err := tls.X509KeyPair(certData, keyData); err != nil {
		r.e.bad(r.at("cert"), "%s and %s are not a matching PEM certificate and key: %s", cert, key, strings.TrimPrefix(err.Error(), "tls: "))
		return nil
	}
	return &holdfast.TLS{
		From: holdfast.CertFiles,
		Cert: *r.e.addFile(holdfast.GatewayFile+cert, certData, true),
		Key:  *r.e.addFile(holdfast.GatewayFile+key, keyData, true),
	}
}

// gatewayFile reads the secret or config called name.
func (r *reader) gatewayFile(key, name string) ([]byte, bool) {
	secret, kind := true, "secrets"
	object, ok := r.e.fileObject(true, name)
	if !ok {
		secret, kind = false, "configs"
		object, ok = r.e.fileObject(false, name)
	}
	if !ok {
		r.e.bad(r.at(key), "%q is declared neither under the top-level secrets nor configs%s", name, didYouMean(name, r.e.fileNames(true)))
		return nil, false
	}
	return r.e.content(keyPath{kind, name}, object, secret)
}
