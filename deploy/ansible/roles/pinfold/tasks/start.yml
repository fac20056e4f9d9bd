# A stopped peer may need the peers of later hosts for its majority. The play therefore waits for the peers only around the
# restart of a working peer, and at its end.

# The file makes the next run restart the peer if this run stops before that.
- name: Note that the peer needs a restart
  ansible.builtin.command: touch /run/pinfold-needs-restart
  when: pinfold_installed_programs is changed or pinfold_installed_units is changed or pinfold_settings is changed
  changed_when: false

- name: Look at the peer
  ansible.builtin.shell: |
    if [ -e /run/pinfold-needs-restart ]; then echo outdated; fi
    if systemctl is-active --quiet pinfold; then
      /usr/local/bin/ctl --config /var/lib/pinfold --timeout 20 health ready | grep -q 'no leader' || echo working
    fi
  register: pinfold_peer
  changed_when: false
  check_mode: false

- name: Prepare the restart of a working peer
  when: pinfold_peer.stdout_lines == ['outdated', 'working']
  block:
    - name: Wait for the peers of the earlier hosts
      ansible.builtin.import_tasks: wait.yml
      vars:
        pinfold_awaited: "{{ ansible_play_hosts_all[:ansible_play_hosts_all.index(ansible_play_batch | first)] }}"

    # The peer of the previous host may have returned only a moment ago.
    - name: Ask what the restart would cost
      ansible.builtin.shell: |
        peer=$(sed -n 's/.*"id". *"\([^"]*\)".*/\1/p' /var/lib/pinfold/identity.json)
        /usr/local/bin/ctl --config /var/lib/pinfold --timeout 120 health --without "$peer"
      register: pinfold_cost
      until: pinfold_cost.rc == 0 or pinfold_cost.stdout == '' or groups['pinfold'] | length < 3 or pinfold_cost.attempts == 6
      retries: 6
      delay: 5
      changed_when: false
      failed_when: false
      check_mode: false

    - name: Say what the restart would cost
      ansible.builtin.debug:
        msg: "{{ pinfold_cost.stdout or 'The peer cannot say what its restart would cost. ' ~ pinfold_cost.stderr }}"

    - name: Stop before a restart that is not known to be safe
      ansible.builtin.fail:
        msg: >-
          The peer was not restarted. Mend the cluster, and run the playbook again. To accept the cost, add
          `-e pinfold_only_safe_restarts=false`.
      when: pinfold_only_safe_restarts | bool and pinfold_cost.rc != 0

- name: Stop the outdated peer
  ansible.builtin.shell: systemctl daemon-reload && systemctl stop pinfold && rm /run/pinfold-needs-restart
  when: "'outdated' in pinfold_peer.stdout_lines"
  changed_when: false

- name: Start the peer
  ansible.builtin.systemd:
    name: pinfold
    enabled: true
    state: started
    no_block: true

- name: Wait for the restarted peer, or at the end for all peers
  ansible.builtin.import_tasks: wait.yml
  vars:
    pinfold_is_last: "{{ inventory_hostname == ansible_play_hosts_all | last }}"
    pinfold_awaited: >-
      {{ ansible_play_hosts_all if pinfold_is_last | bool else [inventory_hostname] if 'working' in pinfold_peer.stdout_lines else [] }}
