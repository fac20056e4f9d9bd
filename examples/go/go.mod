module example.com/pinfile

go 1.27
