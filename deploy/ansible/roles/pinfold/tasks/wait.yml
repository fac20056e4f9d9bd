# Systemd calls a peer active once it is ready.
- name: Wait until the peers are ready
  ansible.builtin.shell: |
    for _ in $(seq {{ pinfold_ready_seconds | int }}); do
      if systemctl is-active --quiet pinfold; then exit; fi
      if systemctl is-failed --quiet pinfold && ! systemctl list-jobs pinfold.service | grep -q pinfold; then break; fi
      sleep 1
    done
    systemctl status --no-pager pinfold
  delegate_to: "{{ item }}"
  loop: "{{ pinfold_awaited }}"
  changed_when: false
