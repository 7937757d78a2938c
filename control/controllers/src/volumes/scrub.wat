;; Deletes everything in the directory /scrub, but not the directory itself. Exits with 1 if something stays.
(module
    (import "wasi_snapshot_preview1" "fd_prestat_get" (func $prestat (param i32 i32) (result i32)))
    (import "wasi_snapshot_preview1" "fd_prestat_dir_name" (func $dir_name (param i32 i32 i32) (result i32)))
    (import "wasi_snapshot_preview1" "fd_readdir" (func $read (param i32 i32 i32 i64 i32) (result i32)))
    (import "wasi_snapshot_preview1" "fd_close" (func $close (param i32) (result i32)))
    (import "wasi_snapshot_preview1" "path_open"
        (func $open (param i32 i32 i32 i32 i32 i64 i64 i32 i32) (result i32)))
    (import "wasi_snapshot_preview1" "path_remove_directory" (func $remove_dir (param i32 i32 i32) (result i32)))
    (import "wasi_snapshot_preview1" "path_unlink_file" (func $remove_file (param i32 i32 i32) (result i32)))
    (import "wasi_snapshot_preview1" "proc_exit" (func $exit (param i32)))
    (memory (export "memory") 1)
    ;; Each open directory has 4 KiB of memory: a number at 0, an opened directory at 4, entries from 16.
    (global $free (mut i32) (i32.const 0))

    (func $check (param $error i32)
        (if (local.get $error) (then (call $exit (i32.const 1)))))

    (func $clear (param $dir i32)
        (local $own i32) (local $at i32) (local $end i32) (local $name i32) (local $length i32) (local $removed i32)
        (local.set $own (global.get $free))
        (global.set $free (i32.add (local.get $own) (i32.const 4096)))
        (if (i32.gt_u (global.get $free) (i32.mul (memory.size) (i32.const 65536))) (then
            (if (i32.eq (memory.grow (i32.const 1)) (i32.const -1)) (then (call $exit (i32.const 1))))))
        ;; Read from the start until there is nothing left to remove.
        (loop $again
            (local.set $removed (i32.const 0))
            (call $check (call $read (local.get $dir) (i32.add (local.get $own) (i32.const 16)) (i32.const 4080)
                (i64.const 0) (local.get $own)))
            (local.set $at (i32.add (local.get $own) (i32.const 16)))
            (local.set $end (i32.add (local.get $at) (i32.load (local.get $own))))
            (block $done (loop $next
                ;; An entry has 24 bytes, then its name. The last one may be cut off.
                (local.set $name (i32.add (local.get $at) (i32.const 24)))
                (br_if $done (i32.gt_u (local.get $name) (local.get $end)))
                (local.set $length (i32.load offset=16 (local.get $at)))
                (br_if $done (i32.gt_u (i32.add (local.get $name) (local.get $length)) (local.get $end)))
                (if (i32.eqz (call $is_dots (local.get $name) (local.get $length))) (then
                    (call $remove (local.get $dir) (local.get $own) (i32.load8_u offset=20 (local.get $at))
                        (local.get $name) (local.get $length))
                    (local.set $removed (i32.const 1))))
                (local.set $at (i32.add (local.get $name) (local.get $length)))
                (br $next)))
            (br_if $again (local.get $removed)))
        (global.set $free (local.get $own)))

    (func $remove (param $dir i32) (param $own i32) (param $type i32) (param $name i32) (param $length i32)
        (if (i32.eq (local.get $type) (i32.const 3)) (then
            (call $check (call $open (local.get $dir) (i32.const 0) (local.get $name) (local.get $length)
                (i32.const 2) (i64.const 0x1fffffbf) (i64.const 0x1fffffbf) (i32.const 0)
                (i32.add (local.get $own) (i32.const 4))))
            (call $clear (i32.load offset=4 (local.get $own)))
            (drop (call $close (i32.load offset=4 (local.get $own))))
            (call $check (call $remove_dir (local.get $dir) (local.get $name) (local.get $length))))
        (else
            (call $check (call $remove_file (local.get $dir) (local.get $name) (local.get $length))))))

    ;; Whether the name is `.` or `..`.
    (func $is_dots (param $name i32) (param $length i32) (result i32)
        (i32.or
            (i32.and (i32.eq (local.get $length) (i32.const 1))
                (i32.eq (i32.load8_u (local.get $name)) (i32.const 0x2e)))
            (i32.and (i32.eq (local.get $length) (i32.const 2))
                (i32.eq (i32.load16_u (local.get $name)) (i32.const 0x2e2e)))))

    (func (export "_start") (local $dir i32)
        (local.set $dir (i32.const 3))
        (loop $next
            ;; After the last of the container's directories there is an error.
            (call $check (call $prestat (local.get $dir) (i32.const 0)))
            (if (i32.eq (i32.load (i32.const 4)) (i32.const 6)) (then
                (call $check (call $dir_name (local.get $dir) (i32.const 8) (i32.const 6)))
                (if (i64.eq (i64.and (i64.load (i32.const 8)) (i64.const 0xffffffffffff)) (i64.const 0x62757263732f))
                    (then (call $clear (local.get $dir)) (return)))))
            (local.set $dir (i32.add (local.get $dir) (i32.const 1)))
            (br $next))))
