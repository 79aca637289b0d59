package atoll

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/known/emptypb"
)

// The fields of the registry's GetRequest and RegistryObject. The client needs no others, so it has no generated
// code for these messages, and treats their fields as the unknown fields of an empty message.
const (
	getProjectField       protowire.Number = 1
	getObjectField        protowire.Number = 2
	getNameField          protowire.Number = 3
	includeStreamsField   protowire.Number = 4
	objectDefinitionField protowire.Number = 5
)

var vectorPattern = regexp.MustCompile(`^vector<(\w+), *(\d+)>$`)

// featureTypes has the type of each feature of a view, as in a definition file.
type featureTypes map[string]string

// vector returns the type of "feature" or "view:feature", if it is a vector.
func (types featureTypes) vector(name string) (vectorType, bool) {
	match := vectorPattern.FindStringSubmatch(types[name[strings.LastIndex(name, ":")+1:]])
	if match == nil {
		return vectorType{}, false
	}
	dimension, err := strconv.Atoi(match[2])
	return vectorType{element: match[1], dimension: dimension}, err == nil
}

// readTypes reads the definition of "view" or "view@version" from the registry.
func (c *Client) readTypes(ctx context.Context, view string) (featureTypes, error) {
	fields := appendString(nil, getProjectField, c.project)
	fields = appendString(fields, getObjectField, "view")
	fields = appendString(fields, getNameField, view)
	fields = protowire.AppendTag(fields, includeStreamsField, protowire.VarintType)
	fields = protowire.AppendVarint(fields, protowire.EncodeBool(true))
	request, response := &emptypb.Empty{}, &emptypb.Empty{}
	request.ProtoReflect().SetUnknown(fields)
	if err := c.call(ctx, "RegistryService/Get", request, response); err != nil {
		return nil, err
	}
	var definition struct {
		Features []struct{ Name, Type string }
	}
	text := findBytes(response.ProtoReflect().GetUnknown(), objectDefinitionField)
	if err := json.Unmarshal(text, &definition); err != nil {
		return nil, fmt.Errorf("atoll: cannot read the definition of view %s: %w", view, err)
	}
	types := featureTypes{}
	for _, feature := range definition.Features {
		types[feature.Name] = feature.Type
	}
	return types, nil
}

func appendString(message []byte, field protowire.Number, text string) []byte {
	return protowire.AppendString(protowire.AppendTag(message, field, protowire.BytesType), text)
}

// findBytes returns a field of an encoded message, or nil if the message does not have it.
func findBytes(message []byte, field protowire.Number) []byte {
	for {
		number, kind, length := protowire.ConsumeField(message)
		if length < 0 {
			return nil
		}
		if number == field && kind == protowire.BytesType {
			value, _ := protowire.ConsumeBytes(message[protowire.SizeTag(number):])
			return value
		}
		message = message[length:]
	}
}
