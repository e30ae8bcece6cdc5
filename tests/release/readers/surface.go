// Prints the exported API of the Go package in the current folder as JSON, as the type checker sees it.
package main

import (
	"encoding/json"
	"go/importer"
	"go/token"
	"go/types"
	"io"
	"log"
	"os"
	"os/exec"
	"strings"
)

// description is one exported name. The names of parameters are left out, because callers cannot use them.
type description struct {
	Kind       string            `json:"kind"`
	Type       string            `json:"type,omitempty"`
	Members    map[string]string `json:"members,omitempty"`
	Methods    map[string]method `json:"methods,omitempty"`
	Implements []string          `json:"implements,omitempty"`
	Comparable bool              `json:"comparable,omitempty"`
}

type method struct {
	Type string `json:"type"`
	// OnValue: a value has it too, not only a pointer.
	OnValue bool `json:"on values,omitempty"`
	// Required: programs can implement this interface, so a new method would break them.
	Required bool `json:"required,omitempty"`
}

func main() {
	pkg := load()
	names := map[string]description{}
	for _, name := range pkg.Scope().Names() {
		if object := pkg.Scope().Lookup(name); object.Exported() {
			names[name] = describe(object)
		}
	}
	surface := map[string]any{pkg.Path(): names}
	if err := json.NewEncoder(os.Stdout).Encode(surface); err != nil {
		log.Fatal(err)
	}
}

// load compiles the package, and reads what the compiler exports.
func load() *types.Package {
	list := exec.Command("go", "list", "-trimpath", "-export", "-f", "{{.ImportPath}} {{.Export}}")
	list.Stderr = os.Stderr
	output, err := list.Output()
	if err != nil {
		log.Fatal(err)
	}
	path, file, _ := strings.Cut(strings.TrimSpace(string(output)), " ")
	open := func(string) (io.ReadCloser, error) { return os.Open(file) }
	pkg, err := importer.ForCompiler(token.NewFileSet(), "gc", open).Import(path)
	if err != nil {
		log.Fatal(err)
	}
	return pkg
}

func describe(object types.Object) description {
	written := typeText(object.Type(), object.Pkg())
	switch object := object.(type) {
	case *types.Func:
		return description{Kind: "function", Type: written}
	case *types.Const:
		return description{Kind: "constant", Type: written + " = " + object.Val().ExactString()}
	case *types.TypeName:
		return describeType(object)
	}
	return description{Kind: "variable", Type: written}
}

func describeType(name *types.TypeName) description {
	if name.IsAlias() {
		return description{Kind: "alias", Type: typeText(types.Unalias(name.Type()), name.Pkg())}
	}
	found := description{Kind: "type", Methods: methods(name), Implements: implemented(name)}
	found.Comparable = types.Comparable(name.Type())
	switch underlying := name.Type().Underlying().(type) {
	case *types.Interface:
		found.Kind = "interface"
	case *types.Struct:
		found.Kind = "struct"
		found.Members = map[string]string{}
		for field := range underlying.Fields() {
			if field.Exported() {
				found.Members[field.Name()] = typeText(field.Type(), name.Pkg())
			}
		}
	default:
		found.Type = typeText(underlying, name.Pkg())
	}
	return found
}

func methods(name *types.TypeName) map[string]method {
	ofValues := types.NewMethodSet(name.Type())
	all, isRequired := ofValues, types.IsInterface(name.Type())
	if !isRequired {
		all = types.NewMethodSet(types.NewPointer(name.Type()))
	}
	for selection := range all.Methods() {
		isRequired = isRequired && selection.Obj().Exported()
	}
	found := map[string]method{}
	for selection := range all.Methods() {
		if function := selection.Obj(); function.Exported() {
			found[function.Name()] = method{
				Type:     typeText(function.Type(), name.Pkg()),
				OnValue:  ofValues.Lookup(name.Pkg(), function.Name()) != nil,
				Required: isRequired,
			}
		}
	}
	return found
}

// implemented lists the package's interfaces that a type satisfies. They decide which calls take an option.
func implemented(name *types.TypeName) (found []string) {
	scope := name.Pkg().Scope()
	for _, other := range scope.Names() {
		object, isType := scope.Lookup(other).(*types.TypeName)
		if !isType || !object.Exported() || object == name {
			continue
		}
		wanted, isInterface := object.Type().Underlying().(*types.Interface)
		if isInterface && types.Implements(name.Type(), wanted) {
			found = append(found, other)
		}
	}
	return found
}

func typeText(kind types.Type, pkg *types.Package) string {
	if signature, isFunction := kind.(*types.Signature); isFunction {
		parameters, results := unnamed(signature.Params()), unnamed(signature.Results())
		kind = types.NewSignatureType(nil, nil, nil, parameters, results, signature.Variadic())
	}
	return types.TypeString(kind, types.RelativeTo(pkg))
}

func unnamed(tuple *types.Tuple) *types.Tuple {
	var variables []*types.Var
	for variable := range tuple.Variables() {
		variables = append(variables, types.NewParam(token.NoPos, nil, "", variable.Type()))
	}
	return types.NewTuple(variables...)
}
