"""A Kubernetes cluster on one machine: the real control plane, with stand-ins for all else."""
