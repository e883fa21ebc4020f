package render

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strconv"

	"go.yaml.in/yaml/v4"
)

// YAML returns the objects as a stream of documents for people and for kubectl, without empty fields.
func YAML(objects []Object) ([]byte, error) {
	var out bytes.Buffer
	for i, o := range objects {
		text, err := json.Marshal(o)
		if err != nil {
			return nil, fmt.Errorf("encode %s: %w", objectID(o), err)
		}
		tokens := json.NewDecoder(bytes.NewReader(text))
		tokens.UseNumber()
		node, err := yamlNode(tokens, "")
		if err == nil {
			text, err = yaml.Dump(node, yaml.WithIndent(2), yaml.WithLineWidth(-1))
		}
		if err != nil {
			return nil, fmt.Errorf("encode %s: %w", objectID(o), err)
		}
		if i > 0 {
			out.WriteString("---\n")
		}
		out.Write(text)
	}
	return out.Bytes(), nil
}

// leadingKeys come first in a mapping. The others keep the order of the API's types.
var leadingKeys = []string{"apiVersion", "kind", "name"}

// yamlNode converts the next JSON value, which belongs to the key parent.
func yamlNode(tokens *json.Decoder, parent string) (*yaml.Node, error) {
	token, err := tokens.Token()
	if err != nil {
		return nil, err
	}
	switch token := token.(type) {
	case string:
		return stringNode(token), nil
	case json.Delim:
		if token == '{' {
			return mappingNode(tokens, parent)
		}
		return sequenceNode(tokens, parent)
	case json.Number:
		if mode, err := token.Int64(); err == nil && parent == "mode" {
			return &yaml.Node{Kind: yaml.ScalarNode, Value: "0" + strconv.FormatInt(mode, 8)}, nil
		}
	case nil:
		return &yaml.Node{Kind: yaml.MappingNode}, nil
	}
	return &yaml.Node{Kind: yaml.ScalarNode, Value: fmt.Sprint(token)}, nil
}

func sequenceNode(tokens *json.Decoder, parent string) (*yaml.Node, error) {
	node := &yaml.Node{Kind: yaml.SequenceNode, Style: yaml.FlowStyle}
	for tokens.More() {
		item, err := yamlNode(tokens, parent)
		if err != nil {
			return nil, err
		}
		if node.Content = append(node.Content, item); item.Kind != yaml.ScalarNode || item.Style == yaml.LiteralStyle {
			node.Style = 0
		}
	}
	_, err := tokens.Token()
	return node, err
}

func mappingNode(tokens *json.Decoder, parent string) (*yaml.Node, error) {
	var pairs [][]*yaml.Node
	for tokens.More() {
		key, err := yamlNode(tokens, "")
		if err != nil {
			return nil, err
		}
		value, err := yamlNode(tokens, key.Value)
		if err != nil {
			return nil, err
		}
		empty := value.Kind != yaml.ScalarNode && len(value.Content) == 0 && key.Value != "emptyDir"
		if !empty && (key.Value != "status" || parent != "") {
			pairs = append(pairs, []*yaml.Node{key, value})
		}
	}
	rank := func(pair []*yaml.Node) uint { return uint(slices.Index(leadingKeys, pair[0].Value)) } // -1 is last
	slices.SortStableFunc(pairs, func(a, b []*yaml.Node) int { return cmp.Compare(rank(a), rank(b)) })
	_, err := tokens.Token()
	return &yaml.Node{Kind: yaml.MappingNode, Content: slices.Concat(pairs...)}, err
}

var (
	// Kubernetes reads YAML 1.1, in which more plain words are booleans and numbers than in YAML 1.2.
	plainText   = regexp.MustCompile(`^([a-zA-Z/_]|--?[a-zA-Z]|\d+[a-zA-Z]*[gikmsGKMT]$)[ -~]*$`)
	reserved    = regexp.MustCompile(`(?i)^(y|n|yes|no|on|off|true|false|null|_.*)$`)
	literalText = regexp.MustCompile(`^[!-~][ -~\t]*\n[ -~\t\n]*$`)
)

func stringNode(text string) *yaml.Node {
	node := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: text}
	if literalText.MatchString(text) {
		node.Style = yaml.LiteralStyle
	} else if !plainText.MatchString(text) || reserved.MatchString(text) {
		node.Style = yaml.DoubleQuotedStyle
	}
	return node
}
