// Command terraform-provider-muster lets Terraform and OpenTofu manage the services and secrets of a Muster cluster.
package main

import (
	"context"
	"log"

	"github.com/hashicorp/terraform-plugin-framework/provider"
	"github.com/hashicorp/terraform-plugin-framework/providerserver"
)

// address is the provider's source address. Its host is reserved, so no registry can supply a program in its place.
const address = "example.invalid/muster/muster"

func main() {
	create := func() provider.Provider { return &musterProvider{} }
	if err := providerserver.Serve(context.Background(), create, providerserver.ServeOpts{Address: address}); err != nil {
		log.Fatal(err)
	}
}
