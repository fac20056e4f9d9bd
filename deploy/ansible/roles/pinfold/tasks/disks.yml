# Prepares the folders that the peer does not have yet. It leaves the other folders alone, because their disks may be
# dead, unmounted or being removed.

- name: Read the disks of the peer
  ansible.builtin.shell: |
    [ -e /var/lib/pinfold/service.json ] || exit 0
    for key in disks folder; do /usr/local/bin/ctl --config /var/lib/pinfold config get ipfs.embedded.$key || exit; done
  register: pinfold_disk_settings
  changed_when: false
  check_mode: false

- name: Find the new disks
  ansible.builtin.set_fact:
    # If a folder has other files, the peer uses its subfolder `pinfold`.
    pinfold_new_disks: >-
      {{ pinfold_disks | map('regex_replace', '/+$', '') | reject('in', pinfold_known)
         | reject('in', pinfold_known | map('regex_replace', '/pinfold$', '') | list) | list }}
    pinfold_is_new: "{{ pinfold_lines | length == 0 }}"
  vars:
    pinfold_lines: "{{ pinfold_disk_settings.stdout_lines }}"
    # A peer with one disk has no list.
    pinfold_known: "{{ (pinfold_lines[0] | from_json or pinfold_lines[1:]) if pinfold_lines else [] }}"

- name: Prepare the new folders
  vars:
    pinfold_new_folders: >-
      {{ pinfold_new_disks + ([pinfold_index | regex_replace('/+$', '')] if pinfold_index and pinfold_is_new | bool else []) }}
  block:
    - name: Check that the new disks are mounted
      ansible.builtin.command:
        argv: [mountpoint, "{{ item | dirname }}"]
      loop: "{{ pinfold_new_folders }}"
      changed_when: false
      check_mode: false

    - name: Create the folders on the new disks
      ansible.builtin.file:
        path: "{{ item }}"
        state: directory
        owner: pinfold
        group: pinfold
        mode: "0700"
      loop: "{{ pinfold_new_folders }}"
