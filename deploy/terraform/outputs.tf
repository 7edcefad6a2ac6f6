output "user_data" {
  description = "The cloud-init user data."
  value       = "#cloud-config\n${yamlencode(local.cloud_config)}"
}

output "cloud_config" {
  description = "The same as an object, for merging with other cloud-init settings."
  value       = local.cloud_config
}
