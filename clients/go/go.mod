module kvorum

// There are no requirements, so that this module raises no version in yours. Only the package controlplane
// needs other modules. It uses the controller-runtime and client-go of the module that imports it.
go 1.24
